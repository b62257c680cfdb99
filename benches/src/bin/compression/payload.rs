//! Values to compress: documents as services cache them, and noise. The same in every run.

use emberkeep::internal::tool::bench::json;
use emberkeep_benches::draw;

/// A kind of value.
#[derive(Clone, Copy)]
pub enum Kind {
    Json(usize),
    Noise(usize),
}

impl Kind {
    pub fn name(self) -> String {
        match self {
            Kind::Json(len) if len < 1024 => format!("JSON {len} B"),
            Kind::Json(len) => format!("JSON {} KiB", len >> 10),
            Kind::Noise(len) => format!("random {} KiB", len >> 10),
        }
    }

    /// Returns `count` different values of exactly this length.
    pub fn values(self, count: u64) -> Vec<Vec<u8>> {
        (0..count).map(|number| self.value(number)).collect()
    }

    fn value(self, number: u64) -> Vec<u8> {
        match self {
            Kind::Json(len) => json::document(number, len).into_bytes(),
            Kind::Noise(len) => {
                let mut value = vec![0; len];
                draw(number, &mut value);
                value
            }
        }
    }
}
