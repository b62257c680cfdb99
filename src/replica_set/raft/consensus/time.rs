//! The time of a replica set, which deadlines are compared with. Followers keep the time of the primary, and the next primary
//! continues it. So a wrong system clock expires nothing.
//!
//! A heartbeat may have waited for seconds, in the network or in the socket of a frozen process. It proves only that the time is
//! at least the one it carries, so all heartbeats but the first only move the time forward. The round trip bounds the age of an
//! answer, so an answer can also move the time back (Cristian, "Probabilistic clock synchronization", 1989).

use std::time::Duration;

use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use super::Consensus;
use crate::replica_set::{
    raft::{
        machine::Time,
        message::{Answer, Request},
        peer::MessageClass,
        types::Member,
    },
    timing::{TIME_QUERY_EVERY, TIME_QUERY_GRACE},
};

/// The time of a member, read between `asked_at` and `answered_at`.
struct Reading {
    time: Time,
    asked_at: Instant,
    answered_at: Instant,
}

impl Reading {
    /// The earliest time that the member can have at this instant.
    fn earliest(&self, at: Instant) -> u64 {
        self.time.now.saturating_add((at - self.answered_at).as_millis() as u64)
    }
}

impl Consensus {
    /// Takes the time that came with a message of the primary.
    pub(super) fn hear_time(&self, sent_at: u64) {
        self.data.set_time(sent_at, Duration::MAX);
    }

    /// Keeps the time of this follower from running ahead of its leader's. Never returns.
    pub(crate) async fn follow_time(&self, leader: Option<&(u64, Member)>) {
        let Some((id, leader)) = leader else { return std::future::pending().await };
        loop {
            match self.ask_time(*id, leader).await {
                Some(reading) if reading.time.is_agreed => {
                    self.adopt(&reading);
                    sleep(TIME_QUERY_EVERY).await;
                }
                _ => sleep(TIME_QUERY_GRACE).await,
            }
        }
    }

    /// Decides which time a new leader continues. If no member has heard a primary since its start, the leader takes the median
    /// of their clocks, so that a single wrong clock has no effect. Of two clocks it takes the earlier one, because too late a
    /// time would expire everything.
    ///
    /// Leaves the time unagreed unless a quorum answers, or one member that has heard a primary.
    pub(crate) async fn agree_on_time(&self) {
        if self.data.time().is_agreed {
            return;
        }
        let (mut others, voters) = (self.others(), self.voters());
        others.retain(|id, _| voters.contains(id));
        let quorum = voters.len() / 2 + 1;
        let mut asked: JoinSet<_> = others.iter().map(|(id, member)| self.ask_time(*id, member)).collect();
        let mut readings: Vec<Reading> = Vec::new();
        loop {
            let within = if readings.len() + 1 >= quorum { TIME_QUERY_GRACE } else { self.timing.election };
            let Ok(Some(reading)) = timeout(within, asked.join_next()).await else { break };
            readings.extend(reading.ok().flatten());
        }
        readings.push(Reading {
            asked_at: Instant::now(),
            time: self.data.time(),
            answered_at: Instant::now(),
        });
        if readings.iter().any(|reading| reading.time.is_agreed) {
            readings.retain(|reading| reading.time.is_agreed);
        } else if readings.len() < quorum {
            return;
        }
        let now = Instant::now();
        readings.sort_by_key(|reading| reading.earliest(now));
        self.adopt(&readings[(readings.len() - 1) / 2]);
    }

    /// `None` if the member does not answer in time.
    fn ask_time(&self, id: u64, member: &Member) -> impl Future<Output = Option<Reading>> + use<> {
        let asked_at = Instant::now();
        let reply = self.transport.send(
            (id, member),
            Request::Time.encode(),
            MessageClass::Signal(self.timing.election),
        );
        async move {
            let Ok(Answer::Time(time)) = Answer::decode(&reply.await.ok()?) else { return None };
            Some(Reading { time, asked_at, answered_at: Instant::now() })
        }
    }

    fn adopt(&self, reading: &Reading) {
        self.data.set_time(reading.earliest(Instant::now()), reading.answered_at - reading.asked_at);
    }
}
