//! The binary, the integration tests, the fuzz targets and the benchmarks use these items. Any release may change them.

#![allow(missing_docs, reason = "the items have theirs")]

pub mod cli {
    pub use crate::cli::{read_append_only, read_redis_conf, run};
}

pub mod date {
    pub use crate::date::time;
}

pub mod error {
    pub use crate::error::{Code, Error};
}

pub mod export {
    pub use crate::export::{check, read_line, write_line};
}

pub mod glob {
    pub use crate::glob::{PATTERN_LEN_MAX, matches};
}

pub mod http {
    pub use crate::http::{read_calls, serve, serve_recovering};

    pub mod key {
        pub use crate::http::key::of_path;
    }
}

pub mod name {
    pub use crate::name::PRODUCT;
}

pub mod net {

    pub mod budget {
        pub use crate::net::budget::Budget;
    }

    pub mod port {
        pub use crate::net::port::Port;
    }
}

pub mod node {
    pub use crate::node::{
        Codec, Eviction, Expiry, Fsync, Node, Opening, UnixMillis, parse_policy, policy_name,
    };

    pub mod expiry {
        pub use crate::node::expiry::{parse_expires_at, parse_ttl, resolved};
    }

    pub mod role {
        pub use crate::node::role::Decision;
    }
}

pub mod observe {
    pub use crate::observe::{init_log, set_log_level};
}

pub mod placement {
    pub use crate::placement::Slots;
}

pub mod rdb {
    pub use crate::rdb::{Entry, Reader, Value, Writer};

    pub mod checksum {
        pub use crate::rdb::checksum::crc64;
    }
}

pub mod replica_set {

    pub mod link {
        pub use crate::replica_set::link::Link;
    }
}

pub mod replication {

    pub mod peer {
        pub use crate::replication::peer::Peer;
    }

    pub mod record {
        pub use crate::replication::record::{PROTOCOL, decode};
    }
}

pub mod resp {
    pub use crate::resp::serve;

    pub mod request {
        pub use crate::resp::request::{Broken, Parser};
    }
}

pub mod settings {
    pub use crate::settings::{Config, HttpSettings, RespSettings};

    pub mod log {
        pub use crate::settings::log::{LogFormat, LogSettings};
    }
}

pub mod system {
    pub use crate::system::allowed_memory;
}

pub mod text {
    pub use crate::text::{decode64, encode64};
}

pub mod tool {
    pub mod bench {
        pub mod json {
            pub use crate::tool::bench::json::document;
        }

        pub mod key {
            pub use crate::tool::bench::key::{KEY_LEN, key};
        }
    }

    pub mod crash_explore {
        pub use crate::tool::crash_explore::replay;
    }

    pub mod crash_test {
        pub use crate::tool::crash_test::{Machine, Network, Options, ReplicaSet, Verdict, run};

        pub mod random {
            pub use crate::tool::crash_test::random::Random;
        }

        pub mod server {
            pub use crate::tool::crash_test::server::Server;
        }
    }

    pub mod svg {
        pub use crate::tool::svg::{BESIDE, Bar, Head, OURS, bars};
    }
}
