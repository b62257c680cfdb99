//! Copies, backups and restores.
