//! Waits for many connections at once, or until a moment that is more precise than a millisecond.
//!
//! The timeout of epoll is in milliseconds, which is longer than a reply takes: requests would be sent late by our
//! own fault. So a timerfd is registered beside the connections.

use std::{io, net::TcpStream, os::fd::OwnedFd};

use rustix::{
    buffer::spare_capacity,
    event::{
        Timespec,
        epoll::{self, CreateFlags, Event, EventData, EventFlags},
    },
    time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime},
};

/// Ready connections that one call returns.
const EVENTS_MAX: usize = 256;
const TIMER: u64 = u64::MAX;
const AT_ONCE: Timespec = Timespec { tv_sec: 0, tv_nsec: 0 };

/// The connections of one thread, by their numbers.
pub(crate) struct Events {
    epoll: OwnedFd,
    timer: OwnedFd,
    armed_for: Option<u64>,
    ready: Vec<Event>,
}

impl Events {
    pub(crate) fn new() -> io::Result<Events> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let timer =
            timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?;
        epoll::add(&epoll, &timer, EventData::new_u64(TIMER), EventFlags::IN)?;
        Ok(Events { epoll, timer, armed_for: None, ready: Vec::with_capacity(EVENTS_MAX) })
    }

    /// Reports from now on when this connection is readable.
    pub(crate) fn add(&mut self, connection: &TcpStream, number: usize) -> io::Result<()> {
        Ok(epoll::add(&self.epoll, connection, EventData::new_u64(number as u64), EventFlags::IN)?)
    }

    /// Stops reporting this connection.
    pub(crate) fn remove(&mut self, connection: &TcpStream, _number: usize) -> io::Result<()> {
        Ok(epoll::delete(&self.epoll, connection)?)
    }

    /// Sets whether to report also when the connection is writable.
    pub(crate) fn tell_writable(
        &mut self,
        connection: &TcpStream,
        number: usize,
        tell: bool,
    ) -> io::Result<()> {
        let flags = if tell { EventFlags::IN | EventFlags::OUT } else { EventFlags::IN };
        Ok(epoll::modify(&self.epoll, connection, EventData::new_u64(number as u64), flags)?)
    }

    /// Waits until a connection is ready or `until` has come, and adds the ready connections to `numbers`. Both
    /// moments are nanoseconds since the same start.
    pub(crate) fn wait(&mut self, now: u64, until: u64, numbers: &mut Vec<usize>) -> io::Result<()> {
        let is_over = until <= now;
        if !is_over && self.armed_for != Some(until) {
            self.arm(until - now)?;
            self.armed_for = Some(until);
        }
        self.ready.clear();
        match epoll::wait(&self.epoll, spare_capacity(&mut self.ready), is_over.then_some(&AT_ONCE)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(e) => return Err(e.into()),
        }
        let told = self.ready.iter().map(|event| event.data.u64()).filter(|&number| number != TIMER);
        numbers.extend(told.map(|number| number as usize));
        Ok(())
    }

    /// Sets the timer, which also clears an expiry that was not read.
    fn arm(&self, nanos: u64) -> io::Result<()> {
        let value =
            Timespec { tv_sec: (nanos / 1_000_000_000) as i64, tv_nsec: (nanos % 1_000_000_000) as _ };
        let once = Itimerspec { it_interval: AT_ONCE, it_value: value };
        timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &once)?;
        Ok(())
    }
}
