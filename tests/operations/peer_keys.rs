//! Rotations of the peer key.
