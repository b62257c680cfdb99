//! Reads and writes one key, on any node. The errors are those of the same methods of `Node`, and of [`Service::route`].

use axum::body::Body;
use bytes::Bytes;
use tokio::time::timeout;

use super::{
    Service,
    call::{BYTES, Call, Found, Kind, Receipt, Seq},
    local::{Effect, Pending},
    routing::Target,
};
use crate::{
    error::{Code, Error, Result},
    net::budget::Share,
    node::{
        Condition, Entry, Expiry, Put, READY_WAIT, Written,
        access::Right,
        store::page::{Page, Paging},
    },
};

impl Service {
    /// Returns a value, or a page of a collection.
    pub(crate) async fn get(&self, call: &Call, key: &Bytes, paging: &Paging) -> Result<Found> {
        call.check(Right::Reader, key)?;
        let local = || async {
            let staleness = self.node.log().staleness().map(|age| age.as_millis() as u64);
            let entry = self.node.get_in(call.key(key)).await?.ok_or_else(Error::key_not_found)?;
            let value = self.render_value(&entry, paging).await?;
            let reply = Found {
                len: value.len() as u64,
                value: Body::from(value),
                version: entry.version(),
                content_type: entry.content_type().unwrap_or(BYTES).to_owned(),
                expires_at: entry.deadline().map(|at| at.0),
                staleness,
            };
            Ok(Pending { reply, effect: Effect::Read, barrier: None })
        };
        self.execute((call, Kind::Read, Target::Key(call.database, key.clone())), local, |hop| {
            self.remote_get(call, hop, key, paging)
        })
        .await
    }

    /// Writes a value, with the durability of `call`.
    pub(crate) async fn put(&self, call: &Call, put: Put<'_>) -> Result<Receipt> {
        let put = &Put { level: call.durability, ..put };
        call.check(Right::Writer, put.key)?;
        self.wait_for_turn(put.key, put.value.len()).await?;
        let local = || async { Ok(self.receipt(call, self.node.put_in(call.database, put).await?)) };
        let target = Target::Key(call.database, Bytes::copy_from_slice(put.key));
        self.execute((call, Kind::Write, target), local, |hop| self.remote_put(call, hop, put)).await
    }

    /// Deletes a key. Fails with `KeyNotFound` if it is absent.
    pub(crate) async fn delete(&self, call: &Call, key: &Bytes, condition: Condition<'_>) -> Result<Receipt> {
        call.check(Right::Writer, key)?;
        self.wait_for_turn(key, 0).await?;
        let local = || async {
            let deleted = self.node.delete_in(call.key(key), condition, call.durability).await?;
            Ok(self.receipt(call, deleted.ok_or_else(Error::key_not_found)?))
        };
        let remote = |hop| self.remote_delete(call, hop, key, condition);
        self.execute((call, Kind::Write, Target::Key(call.database, key.clone())), local, remote).await
    }

    /// Adds to a counter, and returns the new value.
    pub(crate) async fn increment(
        &self,
        call: &Call,
        key: &Bytes,
        by: i64,
        expiry: Expiry,
    ) -> Result<(i64, Receipt)> {
        call.check(Right::Writer, key)?;
        self.wait_for_turn(key, 0).await?;
        let local = || async {
            let (value, written) = self.node.increment(call.key(key), by, expiry, call.durability).await?;
            let Pending { reply, effect, barrier } = self.receipt(call, written);
            Ok(Pending { reply: (value, reply), effect, barrier })
        };
        let remote = |hop| self.remote_increment(call, hop, key, by, expiry);
        self.execute((call, Kind::Write, Target::Key(call.database, key.clone())), local, remote).await
    }

    pub(crate) async fn touch(
        &self,
        call: &Call,
        key: &Bytes,
        expiry: Expiry,
        condition: Condition<'_>,
    ) -> Result<Receipt> {
        call.check(Right::Writer, key)?;
        self.wait_for_turn(key, 0).await?;
        let local = || async {
            Ok(self.receipt(call, self.node.touch(call.key(key), expiry, condition, call.durability).await?))
        };
        let remote = |hop| self.remote_touch(call, hop, key, expiry, condition);
        self.execute((call, Kind::Write, Target::Key(call.database, key.clone())), local, remote).await
    }

    /// The value of a string, or a page of a collection.
    pub(crate) async fn render_value(&self, entry: &Entry, paging: &Paging) -> Result<Bytes> {
        match self.node.page(entry, paging).await? {
            Some(page) => self.json(page).await,
            None => self.value(entry).await,
        }
    }

    /// The value of a string for a reply. It shares the bytes in the cache, unless it must be loaded or decompressed.
    pub(crate) async fn value(&self, entry: &Entry) -> Result<Bytes> {
        let share = match entry.encoding() {
            None if entry.is_cold() => {
                self.room_for(entry.value_len(), "too many large values are being sent").await?
            }
            None => Share::default(),
            Some(_) => {
                let what =
                    "too many large values are being sent; a client that accepts zstd does not have to wait";
                self.room_for(entry.value_len(), what).await?
            }
        };
        Ok(share.hold(self.node.value(entry).await?))
    }

    /// The stored bytes of a cold string for a reply.
    pub(crate) async fn stored(&self, entry: Entry) -> Result<Bytes> {
        let share = self.room_for(entry.stored_len(), "too many large values are being sent").await?;
        Ok(share.hold(self.node.loaded(entry).await?.stored()))
    }

    /// The JSON of a page for a reply.
    pub(crate) async fn json(&self, page: Page) -> Result<Bytes> {
        let share = self.room_for(page.len, "too many large values are being sent").await?;
        Ok(share.hold(page.json().await?))
    }

    /// Reserves memory for a reply. The wait is limited, because clients that do not read their replies may hold the whole budget.
    async fn room_for(&self, len: usize, what: &'static str) -> Result<Share> {
        let share = timeout(READY_WAIT, self.inflated.share(len as u64)).await;
        share.map_err(|_| Error::new(Code::Overloaded, what))
    }

    fn receipt(&self, call: &Call, written: Written) -> Pending<Receipt> {
        let reply = Receipt {
            seq: Seq::of(&self.node, written.seq),
            created: written.created,
            durability: Some(written.level),
            expires_at: written.deadline.map(|at| at.0),
            acks: self.acks(self.context(call, Kind::Write), true),
        };
        Pending { reply, effect: Effect::Wrote, barrier: Some(written.barrier) }
    }
}
