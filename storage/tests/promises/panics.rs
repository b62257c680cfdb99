//! A panic inside the engine stops the log: no caller hangs, and nothing half changed is served.

use std::{io::IoSlice, sync::atomic::AtomicBool, thread};

use emberkeep_storage::{
    Clock,
    internal::{
        format::payload::Reason,
        sim::around::{Around, wrap},
    },
};

use super::*;

/// A disk and a clock. Once armed, every use of them by the thread of this name panics.
#[derive(Clone, Debug)]
struct Trap {
    thread: &'static str,
    armed: Arc<AtomicBool>,
    clock: SimClock,
}

impl Trap {
    fn step(&self) {
        if self.armed.load(Ordering::SeqCst) && thread::current().name() == Some(self.thread) {
            panic!("injected");
        }
    }
}

impl Clock for Trap {
    fn wall(&self) -> UnixMillis {
        self.clock.wall()
    }

    fn monotonic(&self) -> Duration {
        // The committer reads it while it holds the lock of the staging buffer: that is a test of its own.
        if self.thread != "committer" {
            self.step();
        }
        self.clock.monotonic()
    }
}

impl Around for Trap {
    fn write_at(&self, _: &Path, inner: &dyn File, offset: u64, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        self.step();
        inner.write_at(offset, bufs)
    }

    fn sync_data(&self, _: &Path, inner: &dyn File) -> io::Result<()> {
        self.step();
        inner.sync_data()
    }
}

/// An engine with threads, one of which will panic.
fn trapped(thread: &'static str) -> (Engine, Trap) {
    let trap = Trap { thread, armed: Arc::default(), clock: SimClock::new() };
    let disk = SimDisk::new();
    disk.stop_recording();
    let components = Components {
        vfs: wrap(Arc::new(disk), trap.clone()),
        clock: Arc::new(trap.clone()),
        seed: [1; 32],
        background: Background::Threads,
        policy: None,
    };
    let fsync = if thread == "syncer" { Fsync::Interval } else { Fsync::Always };
    let settings = Settings { staging_bytes: 1 << 20, checkpoint_bytes: 64 << 10, ..small(fsync) };
    (Engine::open(settings, components).unwrap(), trap)
}

/// Writes until a write fails, which must happen, and returns the error.
fn write_until_refused(engine: &Engine) -> emberkeep_storage::Error {
    let (told, refused) = mpsc::channel();
    let engine = engine.clone();
    thread::spawn(move || {
        let write = |n: u32| engine.put(&*format!("key-{}", n % 50), Write::new(&[7; 1000]));
        let error = (0..)
            .find_map(|n| engine.ready(1000).wait().and_then(|()| write(n)).and_then(Commit::wait).err());
        told.send(error).ok();
    });
    let error = refused.recv_timeout(Duration::from_secs(30)).expect("a write hangs");
    error.expect("a write must fail")
}

/// Regression: the writes waited forever, and the engine reported no failure.
#[test]
fn a_panic_in_any_thread_of_the_engine_stops_the_log_and_answers_whoever_waits() {
    for thread in ["committer", "preparer", "expirer", "checkpointer", "syncer"] {
        let (engine, trap) = trapped(thread);
        put(&engine, "old", b"durable");
        engine.sync().wait().unwrap();
        trap.armed.store(true, Ordering::SeqCst);
        let error = write_until_refused(&engine);
        assert_eq!(error.kind(), ErrorKind::Halted, "{thread}: {error}");
        let cause = engine.stats().halted.expect("it has stopped");
        assert!(cause.contains(&format!("thread={thread} panic=\"injected\"")), "{cause}");
        assert_eq!(value(&engine, "old").as_deref(), Some(&b"durable"[..]), "{thread}");
        assert_eq!(engine.close().unwrap_err().kind(), ErrorKind::Halted);
    }
}

/// Regression: a listener, which runs in the middle of a write, panicked. Then every request for a key of that stripe panicked.
#[test]
fn after_a_panic_in_the_middle_of_a_write_its_stripe_answers_with_errors_and_the_log_has_stopped() {
    let lab = Lab::new(Settings { stripes: Some(2), ..small(Fsync::Always) });
    let engine = lab.open().unwrap();
    let keys: Vec<String> = (0..20).map(|n| format!("key-{n}")).collect();
    for key in &keys {
        put(&engine, key, b"v");
    }
    let brief = Write { expiry: Expiry::In(Duration::from_secs(1)), ..Write::new(b"v") };
    engine.put("brief", brief).unwrap().wait().unwrap();
    lab.clock.advance(Duration::from_secs(2));
    engine.on_removal(Some(Arc::new(|_: Reason, _: Key<'_>| panic!("injected"))));
    let writes = engine.clone();
    let write = thread::spawn(move || writes.put("brief", Write::new(b"w")).map(drop));
    assert!(write.join().is_err(), "the write itself panics");

    let answers = keys.iter().map(|key| engine.get(key.as_str()).wait());
    let (sound, given_up): (Vec<_>, Vec<_>) = answers.partition(Result::is_ok);
    assert!(!sound.is_empty() && !given_up.is_empty(), "there are two stripes");
    assert!(sound.into_iter().all(|entry| entry.unwrap().is_some()), "an entry is missing");
    for error in given_up.into_iter().map(Result::unwrap_err) {
        assert_eq!(error.kind(), ErrorKind::Halted, "{error}");
    }
    let refused = engine.put("key-0", Write::new(b"w")).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Halted, "{refused}");
    assert_eq!(engine.checkpoint().unwrap_err().kind(), ErrorKind::Halted);
    assert!(engine.stats().halted.expect("it has stopped").contains("panicked"));
    assert_eq!(engine.close().unwrap_err().kind(), ErrorKind::Halted);

    let engine = lab_on(lab.disk.after_kill(), &lab.clock, &lab.settings).open().unwrap();
    for key in &keys {
        assert_eq!(value(&engine, key).as_deref(), Some(&b"v"[..]), "{key}");
    }
}
