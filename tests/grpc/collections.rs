//! Collections that were written on the Redis port, read over gRPC.

use serde_json::{Value, json};
use tonic::Code;

use super::{
    client, get,
    messages::{BatchRequest, Consistency, GetRequest, Operation, PutRequest, operation::Kind},
    put, why,
};
use crate::support::Node;

const LIST: &str = "application/vnd.emberkeep.list+json";

#[tokio::test]
async fn a_collection_is_read_in_pages_also_through_a_replica() {
    let primary = Node::start(&[]);
    assert_eq!(["RPUSH l a b c", "SET text v"].map(|line| primary.say(line)), [":3", "+OK"]);
    let replica = primary.start_replica(&[]);
    for node in [&primary, &replica] {
        let mut cache = client(node.http).await;
        // A replica forwards a read with this level.
        let request = |key, cursor: &str, limit| GetRequest {
            cursor: cursor.into(),
            limit,
            consistency: Consistency::Quorum.into(),
            ..get(key)
        };
        let first = cache.get(request("l", "", 2)).await.unwrap().into_inner();
        let page: Value = serde_json::from_slice(&first.value).unwrap();
        assert_eq!(
            (&*first.content_type, &page["elements"]),
            (LIST, &json!([{"value": "a"}, {"value": "b"}]))
        );
        let cursor = page["cursor"].as_str().unwrap();
        let last = cache.get(request("l", cursor, 0)).await.unwrap().into_inner();
        let page: Value = serde_json::from_slice(&last.value).unwrap();
        assert_eq!((&page["elements"], &page["cursor"]), (&json!([{"value": "c"}]), &Value::Null));
        assert_eq!(why(cache.get(request("text", cursor, 0)).await).1, "wrong-type");
        assert_eq!(why(cache.get(request("l", "", 1001)).await).0, Code::InvalidArgument);
        let written_back = PutRequest { value: first.value, ..put("l", "") };
        assert_eq!(why(cache.put(written_back).await).0, Code::InvalidArgument);

        let read =
            |key: &'static str| Operation { kind: Kind::Get.into(), key: key.into(), ..Operation::default() };
        let batch = BatchRequest { operations: vec![read("l"), read("text")], ..BatchRequest::default() };
        let outcomes = cache.batch(batch).await.unwrap().into_inner().outcomes;
        assert_eq!([0, 1].map(|at| &*outcomes[at].content_type), [LIST, ""]);
        assert_eq!(serde_json::from_slice::<Value>(&outcomes[0].value).unwrap()["complete"], true);
    }
}
