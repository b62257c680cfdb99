//! The subscriptions of Sentinel's clients work with a limited key, and show nothing beyond it.

use super::{add, with_key};
use crate::support::{security::ADMIN_KEY, wire::ValueExt};

#[test]
fn a_limited_key_that_subscribes_to_everything_hears_only_its_own_channels() {
    let server = with_key();
    let shop = add(&server, "--name shop --role write --prefix shop: --databases 0");
    let [mut admin, mut shop] = [ADMIN_KEY, &shop].map(|key| server.connect_with(Some(key)).unwrap());
    for line in ["SUBSCRIBE +reboot", "PSUBSCRIBE *"] {
        assert!(!shop.say(line).is_error(), "{line}");
    }
    assert_eq!(admin.say("PUBLISH secret news").int(), 0);
    for line in [
        "CONFIG SET notify-keyspace-events KEA",
        "SET secret 1",
        "SELECT 1",
        "SET shop:a 1",
        "SELECT 0",
        "SET shop:b 1",
    ] {
        assert_eq!(admin.say(line).text(), "OK");
    }
    assert_eq!(shop.next().items()[2].text(), "__keyspace@0__:shop:b");
    assert_eq!(admin.say("PUBLISH shop:news hello").int(), 1);
    assert_eq!(shop.next().items()[2].text(), "shop:news");
}
