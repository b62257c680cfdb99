//! Slot moves and autoscaling.
