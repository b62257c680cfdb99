//! Collections that were written on the Redis port, read by the client.

use std::time::{Duration, UNIX_EPOCH};

use emberkeep_client::{Cache, DataType, Element, EncryptionKey, ErrorKind, Pages};

use super::run;
use crate::support::Node;

async fn elements(mut pages: Pages) -> Vec<Element> {
    let mut all = Vec::new();
    while let Some(page) = pages.next().await.unwrap() {
        all.extend(page.elements);
    }
    all
}

#[test]
fn elements_have_their_type_with_and_without_encryption() {
    let node = Node::start(&[]);
    node.connect().run(&[&b"RPUSH"[..], b"l", b"b", b"\xff"]);
    node.say("SADD s m");
    node.say("HSET h f v");
    node.say("HPEXPIREAT h 9000000000000 FIELDS 1 f");
    node.say("ZADD z -inf low 0.30000000000000004 high");
    run(async {
        let key: EncryptionKey = "5a".repeat(32).parse().unwrap();
        let sealed = Cache::builder(&node.url()).encrypt_with([key]).build().unwrap();
        let plain = Cache::new(&node.url()).unwrap();
        let expires_at = Some(UNIX_EPOCH + Duration::from_secs(9_000_000_000));
        let scored = |member: &'static str, score| Element::Scored { member: member.into(), score };
        for (key, expected) in [
            ("l", vec![Element::Value("b".into()), Element::Value(vec![0xff].into())]),
            ("s", vec![Element::Member("m".into())]),
            ("h", vec![Element::Field { name: "f".into(), value: "v".into(), expires_at }]),
            ("z", vec![scored("low", f64::NEG_INFINITY), scored("high", 0.1 + 0.2)]),
            ("none", vec![]),
        ] {
            assert_eq!(elements(plain.collection(key).limit(1)).await, expected);
            assert_eq!(elements(sealed.collection(key)).await, expected);
        }
        assert_eq!(sealed.get("l").await.unwrap_err().kind(), ErrorKind::WrongType);
        assert_eq!(sealed.get_many(["l"]).await.unwrap_err().kind(), ErrorKind::WrongType);
        let entry = plain.get("l").await.unwrap().unwrap();
        assert_eq!(entry.data_type(), Some(DataType::List));
        assert_eq!(plain.get_many(["l"]).await.unwrap(), [Some(entry.clone())]);
        let written_back = plain.put("l", &entry.value).if_version(entry.version).await;
        assert_eq!(written_back.unwrap_err().kind(), ErrorKind::Invalid);
    });
}

#[test]
fn a_change_between_pages_is_a_conflict_unless_it_is_allowed() {
    let node = Node::start(&[]);
    node.say("RPUSH l a b c");
    run(async {
        let cache = Cache::new(&node.url()).unwrap();
        let mut pages = cache.collection("l").limit(2);
        let first = pages.next().await.unwrap().unwrap();
        assert_eq!((first.data_type, first.len, first.elements.len()), (DataType::List, 3, 2));
        node.say("RPUSH l d");
        assert_eq!(pages.next().await.unwrap_err().kind(), ErrorKind::Conflict);
        let rest = elements(pages.clone().allow_changes()).await;
        assert_eq!(rest, ["c", "d"].map(|value| Element::Value(value.into())));
        cache.put("l", "text").await.unwrap();
        for mut pages in [pages.allow_changes(), cache.collection("l")] {
            assert_eq!(pages.next().await.unwrap_err().kind(), ErrorKind::WrongType);
        }
    });
}
