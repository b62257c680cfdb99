//! The types of the status replies. The server writes them and the tools read them, so both use one definition.
//!
//! The order of the fields is their order on the wire. A tool also talks to other releases, so a missing field has its default,
//! an unknown field is ignored, and the names of states and roles stay text.
//!
//! Not here: gathering the facts (`http::admin`), and showing them (`tool`).

pub(crate) mod cluster;
pub(crate) mod marks;
pub(crate) mod node;
pub(crate) mod overview;
