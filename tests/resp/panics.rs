//! A panic while one command runs ends its connection and nothing else.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use emberkeep_storage::{Clock, Components, Settings, UnixMillis, internal::SystemClock};

use super::fixture::{Local, wait_info};

/// The system's clocks. Once armed, the next command that asks for the time panics.
#[derive(Clone, Debug, Default)]
struct Trap(Arc<AtomicBool>);

impl Clock for Trap {
    fn wall(&self) -> UnixMillis {
        SystemClock.wall()
    }

    fn monotonic(&self) -> Duration {
        let serves = std::thread::current().name().is_some_and(|name| name.starts_with("resp-"));
        if serves && self.0.swap(false, Ordering::SeqCst) {
            panic!("injected");
        }
        SystemClock.monotonic()
    }
}

/// Regression: the connection was counted as open for ever, and a stop waited for it until its deadline.
#[test]
fn a_panic_in_one_command_ends_its_connection_and_nothing_else() {
    let (dir, trap) = (tempfile::tempdir().unwrap(), Trap::default());
    let components = Components { clock: Arc::new(trap.clone()), ..Components::os().unwrap() };
    let local = Local::on(Settings::new(dir.path().join("data")), components);
    let [mut one, mut other] = [(); 2].map(|()| local.connect());
    assert_eq!(one.say("SET k v").to_string(), "+OK");
    assert_eq!(other.say("GET k").to_string(), "\"v\"");

    one.say("HELLO 3");
    one.say("SUBSCRIBE news");
    assert_eq!(other.say("PUBLISH news x").to_string(), ":1");
    // The message may come from another thread, so the next command could overtake it.
    assert!(one.next().to_string().contains("news"));
    trap.0.store(true, Ordering::SeqCst);
    one.send("TIME\r\n");
    assert_eq!(one.read_all(), "");
    assert_eq!(other.say("GET k").to_string(), "\"v\"");
    wait_info(&mut other, "connected_clients", "1");
    assert_eq!(other.say("PUBLISH news x").to_string(), ":0");
}
