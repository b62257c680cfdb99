use futures_util::future::join_all;
use tokio::time::sleep;

use super::*;

const ROUND_TRIP: Duration = Duration::from_millis(10);

/// A forwarding node, and the set whose value is its LSN.
#[derive(Default)]
struct Pair {
    copies: HotCopies,
    lsn: AtomicU64,
    forwarded: AtomicU64,
    epoch: u64,
    headers: Vec<(&'static str, &'static str)>,
}

impl Pair {
    async fn get(&self, min_seq: Option<u64>, api_key: &str) -> u64 {
        let min_seq = min_seq.map(|lsn| Seq { lsn, set: Some(2) });
        let cx = Context { kind: Kind::Read, consistency: None, min_seq, timeout: Duration::from_secs(5) };
        let request = Request::get("/v1/keys/hot").header("x-api-key", api_key).body(Body::empty()).unwrap();
        let forward = |_| async {
            self.forwarded.fetch_add(1, Relaxed);
            let mut reply = Response::new(self.lsn.load(Relaxed).to_le_bytes().to_vec().into());
            for (name, value) in [("content-length", "8")].iter().chain(&self.headers) {
                reply.headers_mut().insert(*name, HeaderValue::from_static(value));
            }
            sleep(ROUND_TRIP).await;
            Ok(reply)
        };
        let reply = self
            .copies
            .read(cx, &Source { key: "hot".into(), set: 2, epoch: self.epoch }, request, forward)
            .await
            .unwrap();
        u64::from_le_bytes(read(reply.into_body(), 8, Kind::Read).await.unwrap()[..].try_into().unwrap())
    }

    /// How many of the reads of 20 clients in one second are forwarded.
    async fn forwards_in_a_second(&self, min_seq: Option<u64>) -> u64 {
        let begun = Instant::now();
        join_all((0..20).map(|_| async {
            while begun.elapsed().as_secs() < 1 {
                self.get(min_seq, "").await;
                sleep(Duration::from_millis(1)).await;
            }
        }))
        .await;
        self.forwarded.swap(0, Relaxed)
    }
}

#[tokio::test(start_paused = true)]
async fn the_owner_gets_ten_reads_a_second_also_of_clients_that_name_their_last_write() {
    assert_eq!(Pair::default().forwards_in_a_second(None).await, 10);
    assert_eq!(Pair::default().forwards_in_a_second(Some(7)).await, 20 + 9);
}

#[tokio::test(start_paused = true)]
async fn a_write_that_races_the_fetch_is_read() {
    let pair = Pair::default();
    let writer = async {
        sleep(ROUND_TRIP / 2).await;
        pair.lsn.store(1, Relaxed);
        pair.copies.invalidate(Some(&"hot".into()));
        [pair.get(None, "").await, pair.get(None, "").await]
    };
    assert_eq!(tokio::join!(pair.get(None, ""), writer), (0, [1, 1]));
}

#[tokio::test(start_paused = true)]
async fn a_copy_serves_neither_a_later_write_nor_another_api_key_nor_another_map() {
    let mut pair = Pair::default();
    pair.get(None, "").await;
    pair.lsn.store(1, Relaxed);
    pair.copies.invalidate(Some(&"other".into()));
    assert_eq!(
        [
            pair.get(Some(1), "").await,
            pair.get(Some(1), "").await,
            pair.get(None, "other").await,
            pair.get(None, "").await
        ],
        [1, 1, 1, 0]
    );
    pair.epoch += 1;
    assert_eq!(pair.get(None, "").await, 1);
}

#[tokio::test(start_paused = true)]
async fn an_expired_key_a_collection_and_a_long_value_are_forwarded() {
    for header in [
        (TTL_MS, "10"),
        ("content-type", "application/vnd.emberkeep.hash+json"),
        ("content-length", "5000000"),
    ] {
        let pair = Pair { headers: vec![header], ..Pair::default() };
        pair.get(None, "").await;
        pair.lsn.store(1, Relaxed);
        assert_eq!(pair.get(None, "").await, 1, "{header:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn copies_stay_within_their_memory() {
    let pair = Pair { headers: vec![("content-length", "4000000")], ..Pair::default() };
    for lsn in [0, 1] {
        pair.lsn.store(lsn, Relaxed);
        let read = join_all(["a", "b", "c", "d", "e", "f"].map(|key| pair.get(None, key))).await;
        assert_eq!(read.iter().sum::<u64>(), 2 * lsn);
    }
}
