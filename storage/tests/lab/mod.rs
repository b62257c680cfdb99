//! A fixture: an engine on a simulated disk, driven by hand.

#[path = "../../src/tests.rs"]
mod environment;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use emberkeep_storage::{
    Background, Components, Cursor, Engine, Error, Fsync, Key, Lsn, Result, Settings, UnixMillis,
    internal::{
        DataSet,
        sim::{clock::SimClock, disk::SimDisk},
        vfs::Vfs,
    },
};

pub(crate) use self::environment::{is_full_size, sampled, seed_bytes, seeds};

/// Where the data lives on the simulated disk.
pub const DIR: &str = "/data";

/// Settings with everything small, so that rotation, eviction and snapshots happen soon.
pub fn small(fsync: Fsync) -> Settings {
    Settings {
        fsync,
        segment_bytes: 16 << 10,
        staging_bytes: 16 << 10,
        checkpoint_bytes: 1 << 20,
        max_key_bytes: 64,
        max_value_bytes: 64 << 10,
        max_bytes: None,
        replica_log_bytes: 0,
        stripes: Some(4),
        // Values must fill segments and memory by their length.
        compress: None,
        ..Settings::new(DIR)
    }
}

/// Key to value.
pub type Values = BTreeMap<String, Vec<u8>>;

/// Every path, with its content; `None` for a directory.
pub type Tree = BTreeMap<PathBuf, Option<Vec<u8>>>;

/// A disk, a clock, and the engine on them.
pub struct Lab {
    pub disk: SimDisk,
    pub clock: SimClock,
    pub settings: Settings,
}

impl Lab {
    pub fn new(settings: Settings) -> Lab {
        Lab { disk: SimDisk::new(), clock: SimClock::at(UnixMillis(1_700_000_000_000)), settings }
    }

    pub fn clock_wall(&self) -> UnixMillis {
        emberkeep_storage::Clock::wall(&self.clock)
    }

    pub fn open(&self) -> Result<Engine> {
        self.open_seeded(7)
    }

    /// Each run has its own randomness, like the runs of a real engine.
    pub fn open_seeded(&self, seed: u64) -> Result<Engine> {
        Engine::open(self.settings.clone(), self.components(seed))
    }

    pub fn open_replica(&self) -> Result<Engine> {
        self.open_replica_seeded(7)
    }

    pub fn open_replica_seeded(&self, seed: u64) -> Result<Engine> {
        Engine::open_replica(self.settings.clone(), self.components(seed), None, &|_| {})
    }

    /// A new directory becomes a copy of this data set.
    pub fn open_copy(&self, of: DataSet, seed: u64) -> Result<Engine> {
        Engine::open_replica(self.settings.clone(), self.components(seed), Some(of), &|_| {})
    }

    pub fn components(&self, seed: u64) -> Components {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&seed.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.disk.op_count().to_le_bytes());
        Components {
            vfs: Arc::new(self.disk.clone()),
            clock: Arc::new(self.clock.clone()),
            seed: bytes,
            background: Background::Manual,
            policy: None,
        }
    }

    pub fn pass(&self, span: Duration) {
        self.clock.advance(span);
    }

    pub fn files(&self, dir: &str) -> Vec<(String, u64)> {
        let dir = Path::new(DIR).join(dir);
        let tree = self.disk.tree();
        let inside = tree.into_iter().filter(|(path, _)| path.starts_with(&dir));
        inside.map(|(path, len)| (path.file_name().unwrap().to_string_lossy().into_owned(), len)).collect()
    }
}

/// All entries, and the configuration of the data set.
pub fn values(engine: &Engine) -> Values {
    let mut found = Values::new();
    let mut cursor = Some(Cursor::START);
    while let Some(at) = cursor {
        let page = engine.scan(at, Key { namespace: 0, bytes: b"" }, 1000).wait().unwrap();
        for e in &page.entries {
            let key = String::from_utf8(e.key().bytes.to_vec()).unwrap();
            let again = engine.peek(e.key()).wait().unwrap().unwrap();
            let value = e.value().unwrap().to_vec();
            assert_eq!(again.value().unwrap().to_vec(), value);
            found.insert(key, value);
        }
        cursor = page.next;
    }
    let config = engine.config();
    if config.lsn > Lsn::ZERO {
        found.insert("(configuration)".to_owned(), config.bytes.to_vec());
    }
    found
}

/// All files and directories of the disk.
pub fn tree(disk: &SimDisk) -> Tree {
    fn walk(disk: &SimDisk, dir: &Path, out: &mut Tree) {
        for entry in disk.list(dir).unwrap() {
            let path = dir.join(entry.name);
            if entry.is_dir {
                walk(disk, &path, out);
                out.insert(path, None);
            } else {
                out.insert(path.clone(), Some(disk.read_file(&path).unwrap()));
            }
        }
    }
    let mut out = Tree::new();
    walk(disk, Path::new("/"), &mut out);
    out
}

/// Asserts that a refusal has changed nothing.
pub fn same_tree(before: &Tree, after: &Tree, error: &Error) {
    let names = |tree: &Tree| tree.keys().cloned().collect::<Vec<_>>();
    assert_eq!(names(before), names(after), "a refusal leaves the tree alone: {error}");
    for (path, content) in before {
        assert!(content == &after[path], "a refusal changed {}: {error}", path.display());
    }
}

/// Runs a future in this thread.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    struct Unpark(std::thread::Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    let mut future = std::pin::pin!(future);
    loop {
        if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return value;
        }
        std::thread::park();
    }
}
