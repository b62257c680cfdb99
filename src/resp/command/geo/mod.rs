//! Commands on places: members of a sorted set whose scores are geohashes.

mod area;
mod geohash;
mod places;
mod query;
mod search;
mod text;

use super::{
    key_spec::{KeySpec, ONE_KEY},
    row::{Command, Run, commands},
};

pub(super) const COMMANDS: &[Command] = commands! {
    "geoadd" -5 ONE_KEY => Update, "geo" "3.2.0" [Write DenyOom] Run::Keys(places::geoadd), "Adds places to a sorted set, or moves them.";
    "geodist" -4 ONE_KEY => Read, "geo" "3.2.0" [ReadOnly] Run::Keys(places::geodist), "Returns the distance between two places.";
    "geohash" -2 ONE_KEY => Read, "geo" "3.2.0" [ReadOnly] Run::Keys(places::geohash), "Returns the standard geohashes of places.";
    "geopos" -2 ONE_KEY => Read, "geo" "3.2.0" [ReadOnly] Run::Keys(places::geopos), "Returns the longitudes and latitudes of places.";
    "georadius" -6 KeySpec::GeoRadius { options_at: 6 } => Read Replace, "geo" "3.2.0" [Write DenyOom] Run::Keys(search::georadius), "Returns or stores the places around a point.";
    "georadius_ro" -6 ONE_KEY => Read, "geo" "3.2.10" [ReadOnly] Run::Keys(search::georadius_ro), "Returns the places around a point.";
    "georadiusbymember" -5 KeySpec::GeoRadius { options_at: 5 } => Read Replace, "geo" "3.2.0" [Write DenyOom] Run::Keys(search::georadiusbymember), "Returns or stores the places around a member.";
    "georadiusbymember_ro" -5 ONE_KEY => Read, "geo" "3.2.10" [ReadOnly] Run::Keys(search::georadiusbymember_ro), "Returns the places around a member.";
    "geosearch" -7 ONE_KEY => Read, "geo" "6.2.0" [ReadOnly] Run::Keys(search::geosearch), "Returns the places in a circle or a box.";
    "geosearchstore" -8 KeySpec::Range(1, 2, 1) => Replace Read, "geo" "6.2.0" [Write DenyOom] Run::Keys(search::geosearchstore), "Stores the places in a circle or a box.";
};
