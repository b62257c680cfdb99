//! Waits for many connections at once: with epoll on Linux, with `poll` elsewhere.

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod epoll;
#[cfg(any(test, not(target_os = "linux"), feature = "portable"))]
mod poll;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub(super) use epoll::Events;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub(super) use poll::Events;

#[cfg(test)]
mod tests {
    use std::{
        io::{Read, Write},
        net::{TcpListener, TcpStream},
        time::Duration,
    };

    const MINUTE: Duration = Duration::from_secs(60);

    macro_rules! contract {
        ($name:ident, $events:ty) => {
            #[test]
            fn $name() {
                let ready = |events: &mut $events, within: Duration| {
                    let mut numbers = Vec::new();
                    events.wait(0, within.as_nanos() as u64, &mut numbers).unwrap();
                    numbers
                };
                let listener = TcpListener::bind("127.0.0.1:0").unwrap();
                let mut ours = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
                let (mut theirs, _) = listener.accept().unwrap();
                let mut events = <$events>::new().unwrap();
                events.add(&ours, 7).unwrap();
                assert!(ready(&mut events, Duration::from_millis(2)).is_empty());

                events.tell_writable(&ours, 7, true).unwrap();
                assert_eq!(ready(&mut events, MINUTE), [7]);
                events.tell_writable(&ours, 7, false).unwrap();
                assert!(ready(&mut events, Duration::ZERO).is_empty());

                theirs.write_all(b"x").unwrap();
                assert_eq!(ready(&mut events, MINUTE), [7]);
                events.remove(&ours, 7).unwrap();
                assert!(ready(&mut events, Duration::ZERO).is_empty());

                ours.read_exact(&mut [0]).unwrap();
                drop(ours);
                theirs.set_read_timeout(Some(MINUTE)).unwrap();
                assert_eq!(theirs.read(&mut [0]).unwrap(), 0, "a removed connection is not kept open");
            }
        };
    }

    contract!(this_platform_reports_ready_connections, super::Events);
    contract!(poll_reports_ready_connections, super::poll::Events);
}
