//! The staging buffer, where frames wait for the committer.
//!
//! Two buffers: appenders fill one under a short lock while the committer writes the other. One lock
//! guards the order of the log (`append`), the free room (`admission`) and the requests to the
//! committer (`wakeup`). No I/O happens under it, and nothing blocks, because room is reserved in
//! advance.
//!
//! Appending wakes the committer only after an idle period. A waiting caller requests the commit, so
//! frames that are waited for together form one group, and a thread that commits inline wakes no other.
//! The committer writes unrequested frames on a timer.

mod admission;
mod append;
pub(crate) mod group;
mod renewal;
mod wakeup;

use std::{sync::Arc, task::Waker, time::Duration};

pub use self::{admission::Urgency, group::Body};
pub(crate) use self::{
    admission::{Admission, SPARES, SPARES_SET_ASIDE, Space, Wanted},
    group::{Group, Part, RUN_START_FRAME_LEN},
    renewal::Renewal,
    wakeup::{Gather, Work},
};

use self::{
    append::Appender,
    wakeup::{Sleep, Wakeup},
};
use crate::{
    agreement::Losses,
    clock::{Clock, UnixMillis},
    error::Result,
    format::{frame::Kind, payload::RunStart},
    halt::Halt,
    lsn::{LogPosition, Lsn},
    settings::Level,
    sync::{Condvar, Mutex, MutexGuard, thread},
    wal::{
        config::{Config, Tail},
        read::Chain,
        rewrite_tail::Active,
    },
};

/// A Mark follows this long after the last write, and unrequested frames wait at most twice as long.
const IDLE_AFTER: Duration = Duration::from_millis(50);

#[derive(Debug)]
struct State {
    log: Appender,
    admission: Admission,
    wakeup: Wakeup,
}

/// The open group, behind its lock.
#[derive(Debug)]
pub(crate) struct Staging {
    state: Mutex<State>,
    work: Condvar,
    /// Wakes the threads that sleep while the log is idle.
    in_use: Condvar,
    clock: Arc<dyn Clock>,
    halt: Halt,
}

/// Room in the buffer and on the disk; released when dropped.
#[derive(Debug)]
pub struct Permit<'a> {
    staging: &'a Staging,
    bytes: u64,
    level: Level,
    /// Length of the segment that was prepared for the one large frame.
    own_segment: Option<u64>,
}

impl Permit<'_> {
    /// The bytes that are left for frames.
    pub(crate) fn room(&self) -> u64 {
        self.bytes.saturating_sub(2 * group::MARK_FRAME_LEN)
    }

    /// The group of these frames is synced even if the mode does not ask for it.
    #[inline]
    pub fn at_level(mut self, level: Level) -> Self {
        self.level = level;
        self
    }
}

impl Drop for Permit<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.bytes > 0 {
            let admission = &mut self.staging.lock().admission;
            admission.reserved -= self.bytes;
            if let Some(unused) = self.own_segment {
                admission.surplus.extend(admission.own_ready.replace(unused));
            }
        }
    }
}

impl Staging {
    pub(crate) fn new(
        config: &Config,
        tail: Tail,
        active: Option<&Active>,
        spares: usize,
        segment_bytes: u64,
    ) -> Staging {
        let state = State {
            log: Appender::new(config, tail, active),
            admission: Admission::new(config, spares, segment_bytes),
            wakeup: Wakeup::default(),
        };
        Staging {
            state: Mutex::new(state),
            work: Condvar::new(),
            in_use: Condvar::new(),
            clock: config.clock.clone(),
            halt: config.halt.clone(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|poisoned| self.halt.take_poisoned(poisoned))
    }

    /// Reserves room for one frame of up to `frame` bytes and, beside it, small ones of up to `extra`.
    #[inline]
    pub(crate) fn admit(&self, frame: u64, extra: u64, urgency: Urgency) -> Result<Permit<'_>> {
        let State { log, admission, .. } = &mut *self.lock();
        let free = log.capacity.saturating_sub(log.position.offset);
        let (bytes, own_segment) = admission.admit(frame, extra, urgency, log.queued(), free, log.last)?;
        Ok(Permit { bytes, own_segment, ..self.no_room() })
    }

    /// A permit for nothing.
    pub(crate) fn no_room(&self) -> Permit<'_> {
        Permit { staging: self, bytes: 0, level: Level::Memory, own_segment: None }
    }

    /// Appends the first frame of a run. Its LSN is `first`, or the next one if that is higher.
    pub(crate) fn append_run_start(
        &self,
        permit: &mut Permit<'_>,
        first: Lsn,
        run_id: [u8; 16],
        node_id: [u8; 16],
        now: UnixMillis,
    ) -> (RunStart, Lsn) {
        let mut s = self.lock();
        let chain = s.log.chain();
        let start = RunStart { run_id, node_id, prev_lsn: chain.lsn, prev_crc: chain.crc };
        (s.log.next_lsn, s.log.run_id) = (first.0.max(s.log.next_lsn), run_id);
        let mut payload = Vec::new();
        start.encode(&mut payload);
        (start, self.append_locked(s, permit, Kind::RunStart, Body::copied(&payload), now))
    }

    /// Appends a frame. It is committed when it is [requested](Self::ask), or within 100 ms.
    pub(crate) fn append(&self, permit: &mut Permit<'_>, kind: Kind, body: Body<'_>, now: UnixMillis) -> Lsn {
        self.append_locked(self.lock(), permit, kind, body, now)
    }

    fn append_locked(
        &self,
        mut s: MutexGuard<'_, State>,
        permit: &mut Permit<'_>,
        kind: Kind,
        body: Body<'_>,
        now: UnixMillis,
    ) -> Lsn {
        assert!(kind.is_replicated());
        let frame_len = body.frame_len();
        assert!(frame_len <= permit.bytes, "frame_len={frame_len} permit={}", permit.bytes);
        let State { log, admission, .. } = &mut *s;
        permit.bytes -= frame_len;
        admission.reserved -= frame_len;
        // The own segment is for the large frame, not for the small removals and flushes admitted with it.
        let own_segment =
            if matches!(kind, Kind::Remove | Kind::Flush) { None } else { permit.own_segment.take() };
        let rotates = own_segment.is_some()
            || !log.fits(frame_len)
            || log.is_abandoned() && admission.can_rotate_early(frame_len);
        if rotates && log.capacity > 0 {
            admission.grow(0);
        }
        let rotate_to = rotates.then(|| admission.take_spare(own_segment));
        let lsn = log.append(kind, body, now, rotate_to);
        log.group.sync |= permit.level == Level::Disk;
        // A committer that sleeps without a timeout must start its timer.
        self.wake(s, |sleep| sleep == Sleep::UntilWoken);
        lsn
    }

    pub(crate) fn abandon_segment(&self, first_lsn: u64) {
        let log = &mut self.lock().log;
        log.abandoned = log.abandoned.max(first_lsn);
    }

    /// Appends a lone Mark after a pause; false if none is due.
    pub(crate) fn append_mark(&self) -> bool {
        let mut s = self.lock();
        !s.wakeup.stop && s.log.append_mark()
    }

    /// Requests that the committer brings everything up to `lsn` to `level`, which it has not reached yet.
    pub(crate) fn ask(&self, lsn: Lsn, level: Level) {
        let mut s = self.lock();
        if s.request(lsn, level) {
            s.wakeup.commit = true;
            let waiting = s.log.group.frames;
            self.wake(s, |sleep| !matches!(sleep, Sleep::UntilGathered(frames) if frames > waiting));
        } else if s.wakeup.sync {
            self.wake(s, |_| true);
        }
    }

    /// As [`ask`](Self::ask), by a thread that commits inline: no other is woken.
    pub(crate) fn claim(&self, lsn: Lsn, level: Level) {
        self.lock().request(lsn, level);
    }

    /// Requests a turn of the committer, for a group that another thread has taken.
    pub(crate) fn wake_for_proposed(&self) {
        let mut s = self.lock();
        s.wakeup.proposed = true;
        self.wake(s, |_| true);
    }

    /// The length of the open group.
    pub(crate) fn open_bytes(&self) -> u64 {
        self.lock().log.group.bytes
    }

    /// Whether the next turn begins a segment or syncs.
    pub(crate) fn is_more_than_a_write(&self) -> bool {
        let s = self.lock();
        let group = &s.log.group;
        s.wakeup.sync || group.sync || group.begins_segment()
    }

    /// Takes the gathered frames. The committer returns the group with [`done`](Self::done).
    pub(crate) fn take(&self) -> Option<Group> {
        let State { log, wakeup, .. } = &mut *self.lock();
        wakeup.commit = false;
        log.take(std::mem::take(&mut wakeup.sync))
    }

    /// The group is written; its room is free again.
    pub(crate) fn done(&self, group: Group) {
        self.lock().log.done(group);
        self.wake_for_room();
    }

    /// Drops a group that was taken, the `later` ones, and the frames gathered since. No permit may be held. Returns the last remaining
    /// frame.
    pub(crate) fn forget(&self, group: Group, later: Vec<Group>, losses: &Losses) -> Lsn {
        let State { log, admission, .. } = &mut *self.lock();
        let (begun, last) = log.forget(group, later);
        begun.into_iter().for_each(|capacity| admission.give_back(capacity));
        // Under the lock: a thread that sees the shorter log also sees the loss.
        losses.add(log.last, last);
        log.last
    }

    /// Waits for a request. A group gathers while fewer frames wait than in recent groups, because
    /// clients that were answered together write again together.
    ///
    /// Unrequested frames become a group once the first has waited long enough, even if more keep
    /// arriving. After a pause without frames a Mark is due.
    pub(crate) fn wait_for_work(&self, gather: Gather) -> Work {
        let mut s = self.lock();
        while !s.wakeup.is_requested() {
            if std::mem::take(&mut s.wakeup.proposed) {
                return Work::Proposed;
            }
            let is_empty = s.log.group.parts.is_empty();
            if s.wakeup.stop {
                return if is_empty { Work::Stop } else { Work::Group };
            }
            let (last, oldest) = (s.log.last, s.log.group.first());
            let (sleep, at_most) = if s.log.is_idle() {
                (Sleep::UntilWoken, Duration::MAX)
            } else {
                (Sleep::UntilRequested, IDLE_AFTER)
            };
            let timed_out;
            (s, timed_out) = self.sleep(s, sleep, at_most);
            if !timed_out || s.wakeup.is_requested() {
                continue;
            }
            let group = &s.log.group;
            if s.log.last == last && group.parts.is_empty() {
                return if s.log.in_flight > 0 { Work::Proposed } else { Work::Idle };
            }
            // If an inline commit took the old group, these frames are newer: wait again.
            if !is_empty && group.first() == oldest && !group.parts.is_empty() {
                return Work::Group;
            }
        }
        let begin = self.clock.monotonic();
        while s.log.group.frames < gather.frames && !s.wakeup.stop {
            let waited = self.clock.monotonic().saturating_sub(begin);
            let Some(left) = gather.at_most.checked_sub(waited).filter(|left| !left.is_zero()) else { break };
            let timed_out;
            (s, timed_out) = self.sleep(s, Sleep::UntilGathered(gather.frames), left);
            // Do not rely on the clock alone: in a simulation it may not advance.
            if timed_out {
                break;
            }
        }
        Work::Group
    }

    /// Sleeps until woken, or for `at_most`. True if the time ran out.
    fn sleep<'a>(
        &'a self,
        mut s: MutexGuard<'a, State>,
        sleep: Sleep,
        at_most: Duration,
    ) -> (MutexGuard<'a, State>, bool) {
        s.wakeup.sleep = sleep;
        let mut timed_out = false;
        if at_most == Duration::MAX {
            s = self.work.wait(s).unwrap_or_else(|poisoned| self.halt.take_poisoned(poisoned));
        } else {
            let waited = self.work.wait_timeout(s, at_most);
            let (guard, timeout) = waited.unwrap_or_else(|poisoned| self.halt.take_poisoned(poisoned));
            s = guard;
            timed_out = timeout.timed_out();
        }
        s.wakeup.sleep = Sleep::Awake;
        (s, timed_out)
    }

    /// Sleeps for `at_most` if the log is idle in this segment and at this frame, until a frame arrives or waits for room.
    pub(crate) fn sleep_while_idle(&self, (segment, last): (u64, Lsn), at_most: Duration) {
        let mut s = self.lock();
        if s.log.is_idle()
            && (s.log.position.segment, s.log.last) == (segment, last)
            && s.admission.waiting.is_empty()
            && !s.wakeup.is_ending
        {
            s.wakeup.has_idle_sleepers = true;
            drop(
                self.in_use
                    .wait_timeout(s, at_most)
                    .unwrap_or_else(|poisoned| self.halt.take_poisoned(poisoned)),
            );
        }
    }

    /// Ends [`sleep_while_idle`](Self::sleep_while_idle) for good.
    pub(crate) fn stay_awake(&self) {
        self.lock().wakeup.is_ending = true;
        self.in_use.notify_all();
    }

    /// Wakes the committer if that helps it, and the threads that sleep while the log is idle.
    fn wake(&self, mut s: MutexGuard<'_, State>, helps: impl Fn(Sleep) -> bool) {
        let (wakes, was_idle) = (s.wakeup.wakes(helps), std::mem::take(&mut s.wakeup.has_idle_sleepers));
        drop(s);
        if was_idle {
            self.in_use.notify_all();
        }
        if wakes {
            self.work.notify_one();
        }
    }

    /// Ends the committer's loop.
    pub(crate) fn stop(&self) {
        self.lock().wakeup.stop = true;
        self.work.notify_all();
    }

    /// Reads or changes the free room. After a change that frees room, or rules it out, call
    /// [`wake_for_room`](Self::wake_for_room).
    pub(crate) fn admission<T>(&self, look: impl FnOnce(&mut Admission) -> T) -> T {
        look(&mut self.lock().admission)
    }

    /// Registers a waker for the next time that room becomes free, and requests the commit that frees it.
    pub(crate) fn register_for_room(&self, waker: &Waker) {
        let mut s = self.lock();
        s.admission.waiting.push(waker.clone());
        s.wakeup.commit |= !s.log.group.parts.is_empty();
        self.wake(s, |_| true);
    }

    /// Wakes the writes that wait for room: there is some, or there never will be.
    pub(crate) fn wake_for_room(&self) {
        let woken = self.admission(|admission| std::mem::take(&mut admission.waiting));
        woken.into_iter().for_each(Waker::wake);
    }

    /// Refuses frames from now on, and waits for those that were admitted before: their holders
    /// never block, so that is a matter of microseconds.
    pub(crate) fn close(&self) {
        self.admission(|admission| admission.closed = true);
        self.wake_for_room();
        self.wait_for_permits();
    }

    /// Waits until no permit is held.
    pub(crate) fn wait_for_permits(&self) {
        while self.admission(|admission| admission.reserved) > 0 {
            thread::yield_now();
        }
    }

    /// The next segment is wanted soon: more than a quarter of the active one is used, or a frame waits.
    pub(crate) fn is_pressing(&self) -> bool {
        let State { log, admission, .. } = &*self.lock();
        log.position.offset > log.capacity / 4 || admission.is_growth_awaited()
    }

    /// The next frame begins a run: it may leave a gap in the LSNs.
    pub(crate) fn skip_to(&self, lsn: Lsn, run_id: [u8; 16]) {
        let log = &mut self.lock().log;
        assert!(lsn.0 >= log.next_lsn);
        (log.next_lsn, log.run_id) = (lsn.0, run_id);
    }

    /// The next frame follows `tail`, in a new segment.
    pub(crate) fn restart_behind(&self, tail: Tail) {
        self.lock().log.restart_behind(tail);
    }

    pub(crate) fn appended(&self) -> Lsn {
        self.lock().log.last
    }

    /// The last frame that is written, and its checksum.
    pub(crate) fn written(&self) -> (Lsn, u32) {
        self.lock().log.written
    }

    pub(crate) fn chain(&self) -> Chain {
        self.lock().log.chain()
    }

    pub(crate) fn position(&self) -> LogPosition {
        self.lock().log.position
    }

    pub(crate) fn log_bytes(&self) -> u64 {
        self.lock().log.log_bytes
    }

    /// Memory that the buffers hold, filled or not. Excludes large values, which the buffers only refer to.
    pub(crate) fn buffer_bytes(&self) -> u64 {
        let log = &self.lock().log;
        let filling: usize = log.group.parts.iter().map(|part| part.bytes.capacity()).sum();
        (filling + log.spare_buffers.iter().map(Vec::capacity).sum::<usize>()) as u64 + log.in_flight
    }
}

impl State {
    /// Makes sure that the next turn of the committer brings `lsn` to `level`. True if the frame is in the open
    /// group.
    fn request(&mut self, lsn: Lsn, level: Level) -> bool {
        let group = &mut self.log.group;
        let gathers = !group.parts.is_empty() && group.first() <= lsn;
        let is_on_its_way = self.log.synced_next.is_some_and(|last| lsn <= last);
        if level == Level::Disk && gathers {
            group.sync = true;
        } else if level == Level::Disk && !is_on_its_way {
            self.wakeup.sync = true;
        }
        gathers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        settings::Settings,
        sim::{clock::SimClock, disk::SimDisk},
    };

    const SHORT: u64 = 64 << 10;

    /// A log without an active segment, whose spares may grow.
    fn staging() -> Staging {
        let (disk, clock) = (Arc::new(SimDisk::new()), Arc::new(SimClock::new()));
        let config = Config::new(&Settings::new("/data"), disk, clock, [0; 16], true, &Halt::default());
        Staging::new(&config, Tail::default(), None, SPARES, SHORT)
    }

    /// Regression: the committer of a member panicked after it had lost the group that began a segment.
    #[test]
    fn no_mark_follows_a_lost_group_where_there_is_no_room() {
        let staging = staging();
        let body = Body::copied(b"frame");
        let mut permit = staging.admit(body.frame_len(), 0, Urgency::Write).unwrap();
        staging.append(&mut permit, Kind::Remove, body, UnixMillis(1));
        staging.forget(staging.take().unwrap(), vec![], &Losses::default());
        assert!(!staging.append_mark());
    }

    #[test]
    fn the_sleep_of_an_idle_log_ends_with_a_frame_a_wait_for_room_or_the_end() {
        let append = |staging: &Staging| {
            let body = Body::copied(b"frame");
            let mut permit = staging.admit(body.frame_len(), 0, Urgency::Write).unwrap();
            staging.append(&mut permit, Kind::Remove, body, UnixMillis(1));
        };
        let events: [fn(&Staging); 3] =
            [append, |staging| staging.register_for_room(Waker::noop()), Staging::stay_awake];
        for event in events {
            let (staging, (woken, wakes)) = (Arc::new(staging()), std::sync::mpsc::channel());
            let sleeper = staging.clone();
            std::thread::spawn(move || {
                sleeper.sleep_while_idle((0, Lsn::ZERO), Duration::from_secs(3600));
                woken.send(())
            });
            while !staging.lock().wakeup.has_idle_sleepers {
                assert!(wakes.try_recv().is_err(), "it has not slept");
                std::thread::yield_now();
            }
            event(&staging);
            wakes.recv_timeout(Duration::from_secs(60)).expect("it was woken");
        }
    }

    /// Regression: a replica prepares spares in two threads, and a late short one was counted as a long one.
    #[test]
    fn a_spare_of_the_previous_length_is_not_counted() {
        staging().admission(|room| {
            room.grow(0);
            for _ in 0..SPARES {
                room.spare_ready(4 * SHORT);
            }
            assert_eq!((room.spare_ready(SHORT), room.spares), ((SHORT, 1), SPARES));
        });
    }
}
