//! The names of keys, elements and users in messages.

/// Escapes a name, and shortens a long one.
pub(crate) fn format_name(name: &[u8]) -> impl std::fmt::Display {
    name[..name.len().min(100)].escape_ascii()
}
