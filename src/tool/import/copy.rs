//! The pages of an import, over one connection to each server at a time. A page of a file is a sequence of its
//! entries.

use std::{
    thread,
    time::{Duration, Instant},
};

use super::{
    Options,
    address::Address,
    all_doubts,
    clock::ServerTime,
    connection::Trouble,
    fingerprint::Fingerprint,
    input::{self, Input},
    interrupt::{Unfinished, left_incomplete},
    libraries::{Listed, name_of},
    omissions::{Omission, Omissions},
    origin::Origin,
    page::Reading,
    report::Report,
    slot_scan::Visit,
    source::{About, PAGE_KEYS},
    state::{Counts, REASON_CHARS_MAX, State, shortened},
    storing::{Progress, Storing},
    target::Target,
};
use crate::{
    error::Error,
    tool::progress::{Bar, Unit},
};

/// The check of a file with more bytes takes long, so it is announced.
const LONG: u64 = 256 << 20;

/// The run of a state whose last visit is complete.
const BETWEEN_VISITS: &str = "-";

/// A running import.
pub(super) struct Copy<'o> {
    options: &'o Options,
    /// Whether the state is saved, for another run.
    keeps_state: bool,
    state: State,
    /// The file, once it was checked.
    file: Option<Reading>,
    /// Of the last collection that came in parts.
    collection: Progress,
    fingerprint: Fingerprint,
    unfinished: Unfinished,
    progress: Bar,
    /// This run continues an earlier one, and has not reported that yet.
    is_resumed: bool,
    was_connected: bool,
    /// Of a target that was lost with deadlines in flight.
    unchecked_clock: Option<ServerTime>,
    pages: u64,
    pace: Pace,
    begun: Instant,
    /// Time of earlier runs.
    before: Duration,
}

impl<'o> Copy<'o> {
    /// Continues from the state of an earlier run, if there was one.
    pub(super) fn new(
        options: &'o Options,
        keeps_state: bool,
        earlier: Option<State>,
        unfinished: Unfinished,
    ) -> Copy<'o> {
        let is_resumed = earlier.is_some();
        let state = earlier.unwrap_or_else(|| State::new(options));
        Copy {
            options,
            keeps_state,
            file: None,
            collection: Progress::default(),
            fingerprint: Fingerprint::default(),
            progress: Bar::new(Unit::Keys, false),
            unfinished,
            is_resumed,
            was_connected: false,
            unchecked_clock: None,
            pages: 0,
            pace: Pace::new(options.rate),
            begun: Instant::now(),
            before: Duration::from_millis(state.elapsed_ms),
            state,
        }
    }

    /// Connects, and copies everything that is left.
    pub(super) fn go_on(&mut self) -> Result<(), Trouble> {
        if self.file.is_none() {
            // The key is read again from its beginning, if the source still has it.
            self.discard_unfinished()?;
        }
        self.check_target()?;
        match &self.options.source {
            Origin::Server(address) => self.copy_server(address),
            Origin::File(_) | Origin::Stdin => self.copy_file(),
        }
    }

    /// The last connection may have ended between a jump of the clock and its check.
    fn open_target(&mut self, source: &About) -> Result<Target, Trouble> {
        let mut target = Target::open(self.options, source)?;
        if self.unchecked_clock.take().is_some_and(|earlier| earlier.has_jumped(&target.clock)) {
            self.doubt_clock(target.named().jump_doubt())?;
        }
        Ok(target)
    }

    fn doubt_clock(&mut self, why: String) -> Result<(), Trouble> {
        self.state.clock_doubt = Some(why);
        self.save()
    }

    fn save(&self) -> Result<(), Trouble> {
        if self.keeps_state { self.state.save(&self.options.state).map_err(Trouble::Fatal) } else { Ok(()) }
    }

    fn discard_unfinished(&mut self) -> Result<(), Trouble> {
        if self.state.unfinished.is_none() {
            return Ok(());
        }
        self.state.discard_unfinished(&mut Target::open(self.options, &About::default())?)?;
        *self.unfinished.lock() = None;
        self.save()
    }

    /// Ends the run with an error. Leaves no unfinished collection in the target, or else names it.
    pub(super) fn abandon(mut self, error: Error) -> Error {
        let (Err(_), Some(unfinished)) = (self.discard_unfinished(), &self.state.unfinished) else {
            return error;
        };
        Error::new(error.code(), format!("{}\n{}", error.detail(), left_incomplete(unfinished)))
    }

    /// Starts over if the target was emptied during an interruption.
    fn check_target(&mut self) -> Result<(), Trouble> {
        let probes = &self.state.probes;
        if probes.is_empty() || !Target::open(self.options, &About::default())?.has_lost(probes)? {
            return Ok(());
        }
        let what = "keys that were copied are no longer in the target";
        if !self.keeps_state {
            return Err(Trouble::fatal(format!(
                "{what}, and a pipe cannot be read again: run the import again"
            )));
        }
        self.progress.say(&format!("{what}: starting over"));
        self.start_over();
        self.file = None;
        Ok(())
    }

    fn copy_server(&mut self, address: &Address) -> Result<(), Trouble> {
        loop {
            let slot_scan = self.state.slot_scan.clone();
            let Some(mut visit) = self.state.slot_scan.next(address)? else { break };
            if !self.state.slot_scan.continues(&slot_scan) {
                (self.state.db, self.state.cursor) = (0, 0);
            }
            let mut target = self.open_target(&visit.about)?;
            let evicted = target.evicted()?;
            let (libraries, has_protected_keys) =
                (visit.source.libraries()?, visit.source.has_protected_keys()?);
            self.was_connected = true;
            self.begin(&visit.about, evicted);
            self.copy_libraries(&mut target, libraries)?;
            if let Some(why) = visit.source.hidden_content_types()? {
                self.state.omissions.note(Omission::ContentTypes, why);
            }
            if visit.is_one_of_many {
                self.progress.stage("copying", self.state.counts.keys(), None);
            }
            let databases =
                self.options.db.map_or_else(|| visit.about.keys.keys().copied().collect(), |db| vec![db]);
            for db in databases {
                if db > self.state.db {
                    (self.state.db, self.state.cursor) = (db, 0);
                }
                if db == self.state.db {
                    let copied = self.database(&mut visit, &mut target, has_protected_keys);
                    self.unchecked_clock = target.unchecked_clock();
                    copied?;
                }
            }
            self.state.slot_scan.watch(&mut visit)?;
            self.state.slot_scan.finish();
            self.state.run_id = BETWEEN_VISITS.to_owned();
        }
        Ok(())
    }

    /// Libraries belong to no database and match no pattern, so only a whole import copies them.
    fn copy_libraries(&mut self, target: &mut Target, libraries: Listed) -> Result<(), Trouble> {
        if self.options.db.is_some() || self.options.pattern.is_some() {
            return Ok(());
        }
        let omissions = &mut self.state.omissions;
        for code in libraries.map_err(|why| omissions.note(Omission::Functions, why)).unwrap_or_default() {
            if let Some(why) = target.load_library(&code, self.options.overwrite)? {
                let why = shortened(&why, REASON_CHARS_MAX);
                omissions.note(Omission::Functions, format!("{} ({why})", name_of(&code)));
            }
        }
        Ok(())
    }

    /// At the end: why keys may be missing, or have wrong TTLs.
    pub(super) fn doubt(&self) -> Option<String> {
        let missing = if let Origin::Server(address) = &self.options.source {
            self.state.slot_scan.doubt(address)
        } else {
            None
        };
        let clock = self
            .state
            .clock_doubt
            .as_ref()
            .map(|why| format!("{why}: with correct clocks, import again with --overwrite"));
        all_doubts([missing, clock])
    }

    /// The keys that were copied stay in the target, and so does the doubt about their TTLs.
    fn start_over(&mut self) {
        let clock_doubt = self.state.clock_doubt.take();
        self.state = State::new(self.options);
        self.state.clock_doubt = clock_doubt;
    }

    /// Pages that were done by this process.
    pub(super) fn pages(&self) -> u64 {
        self.pages
    }

    /// Whether both servers were reached at least once.
    pub(super) fn was_connected(&self) -> bool {
        self.was_connected
    }

    pub(super) fn progress(&self) -> &Bar {
        &self.progress
    }

    pub(super) fn report(self) -> (Report, Omissions) {
        (Report { elapsed: self.elapsed(), counts: self.state.counts }, self.state.omissions)
    }

    fn elapsed(&self) -> Duration {
        self.before + self.begun.elapsed()
    }

    /// Decides whether the cursor is still valid: it belongs to one run of the source. `evicted` is the
    /// target's counter.
    fn begin(&mut self, about: &About, evicted: u64) {
        let keys = self.state.counts.keys();
        let is_resumed = std::mem::take(&mut self.is_resumed);
        if self.state.run_id == BETWEEN_VISITS
            || self.state.run_id != about.run_id && !self.state.slot_scan.is_at_start()
        {
            // Only the scan of this node begins again.
            (self.state.db, self.state.cursor) = (0, 0);
            self.state.run_id.clone_from(&about.run_id);
        } else if self.state.run_id != about.run_id {
            if keys > 0 {
                self.progress.say(
                    "the source was restarted or has changed: starting over; the keys that were copied stay in the target",
                );
            }
            let slot_scan = std::mem::take(&mut self.state.slot_scan);
            self.start_over();
            self.state.slot_scan = slot_scan;
            self.state.run_id.clone_from(&about.run_id);
            self.state.evicted_seen = evicted;
        } else if is_resumed {
            self.progress.say(&format!("continuing in database {} after {keys} keys", self.state.db));
        }
        let wanted = about.keys.iter().filter(|(db, _)| self.options.db.is_none_or(|only| only == **db));
        let total = wanted.map(|(_, keys)| keys.all).sum();
        // The number of keys is unknown for a pattern, and for a pipe.
        let is_known = self.options.pattern.is_none() && !about.keys.is_empty();
        self.progress.stage("copying", self.state.counts.keys(), is_known.then_some(total));
    }

    /// The pages of the current database, from its cursor to the end.
    fn database(
        &mut self,
        visit: &mut Visit,
        target: &mut Target,
        has_protected_keys: bool,
    ) -> Result<(), Trouble> {
        let db = self.state.db;
        while self.state.db == db && self.state.slot_scan.is_visiting() {
            // The rate limits the keys that are copied, not the names that are passed over.
            let names = self.page_keys().saturating_mul(self.state.slot_scan.names_per_key()).min(PAGE_KEYS);
            let mut page =
                visit.source.scan(db, self.state.cursor, self.options.pattern.as_deref(), names)?;
            page.keys.retain(|key| self.state.slot_scan.wants(key));
            let (mut counts, mut burst) = (self.state.counts.clone(), 0);
            // Keys that share a hash tag can fill the whole page.
            for keys in page.keys.chunks(self.options.rate.map_or(usize::MAX, |_| self.page_keys() as usize))
            {
                self.pace.wait(std::mem::replace(&mut burst, keys.len()) as u64);
                let mut storing = Storing { counts, ..self.storing(target).0 };
                storing.copy_keys(&mut visit.source, db, keys)?;
                if has_protected_keys {
                    storing.note_protections(&mut visit.source, db, keys)?;
                }
                counts = storing.counts;
            }
            self.state.slot_scan.watch(visit)?;
            let next = if page.cursor == 0 { (db + 1, 0) } else { (db, page.cursor) };
            self.done(target, counts, next, burst)?;
        }
        Ok(())
    }

    /// Keys in a page. Bursts last a quarter of a second at most.
    fn page_keys(&self) -> u64 {
        self.options.rate.map_or(PAGE_KEYS, |rate| (rate / 4).clamp(1, PAGE_KEYS))
    }

    /// Notes that the target has acknowledged a page, whose last burst had `keys` keys. The following page begins at
    /// `next`, a database and a cursor.
    fn done(
        &mut self,
        target: &mut Target,
        counts: Counts,
        next: (u32, u64),
        keys: usize,
    ) -> Result<(), Trouble> {
        if let Some(why) = target.clock_jump()? {
            self.doubt_clock(why.clone())?;
            return Err(Trouble::Lost(why));
        }
        let evicted = target.evicted()?;
        self.state.counts = counts;
        if !target.probes.is_empty() {
            self.state.probes.clone_from(&target.probes);
        }
        self.state.count_evicted(evicted);
        self.state.elapsed_ms = self.elapsed().as_millis() as u64;
        (self.state.db, self.state.cursor) = next;
        // An empty page is not worth a write: repeating it costs little.
        if keys > 0 {
            self.save()?;
        }
        self.pages += 1;
        self.progress.at(self.state.counts.keys());
        self.pace.wait(keys as u64);
        Ok(())
    }

    /// Begins a page. Also returns its entries, if it is one of a file.
    fn storing<'a>(&'a mut self, target: &'a mut Target) -> (Storing<'a>, &'a [input::Entry]) {
        let storing = Storing {
            target,
            counts: self.state.counts.clone(),
            state: &mut self.state,
            state_file: self.keeps_state.then_some(&self.options.state),
            overwrite: self.options.overwrite,
            progress: &mut self.collection,
            fingerprint: &mut self.fingerprint,
            unfinished: &self.unfinished,
        };
        (storing, self.file.as_ref().map_or(&[], |file| &file.page))
    }

    /// Copies everything that is left of a file.
    fn copy_file(&mut self) -> Result<(), Trouble> {
        let origin = &self.options.source;
        if self.file.is_none() {
            // A wrong address is reported before a long file is read.
            let len_max = Target::open(self.options, &About::default())?.bulk_len_max();
            if origin.file_len().is_some_and(|len| len >= LONG) {
                self.progress.say(&format!("checking {origin} before the first key is copied"));
            }
            let about = input::check(origin, self.options.db, len_max).map_err(|e| self.unreadable(&e))?;
            let input = Input::open(origin, len_max).map_err(|e| self.unreadable(&e))?;
            self.file = Some(Reading { about, input, read: 0, page: Vec::new() });
            // The displayed rate is that of copying, without the check.
            self.progress.stage("copying", self.state.counts.keys(), None);
        }
        let about = self.file.as_ref().map(|file| file.about.clone()).unwrap_or_default();
        let mut target = self.open_target(&about)?;
        let evicted = target.evicted()?;
        self.was_connected = true;
        self.begin(&about, evicted);
        let (page_keys, db) = (self.page_keys(), self.options.db);
        let clock_doubt = target.named().clock_doubt()?;
        while let Some(file) = &mut self.file {
            if let Err(error) = file.fill(self.state.cursor, page_keys, db) {
                return Err(self.unreadable(&error));
            }
            let Some(last) = file.page.last() else { break };
            if clock_doubt.is_some() && file.page.iter().any(input::Entry::has_deadlines) {
                self.state.clock_doubt.clone_from(&clock_doubt);
            }
            let (next, keys) = ((last.db, file.read), file.page.len());
            let (mut storing, page) = self.storing(&mut target);
            let counts = storing.copy_entries(page).map(|()| storing.counts);
            let copied = counts.and_then(|counts| self.done(&mut target, counts, next, keys));
            self.unchecked_clock = target.unchecked_clock();
            copied?;
            self.file.iter_mut().for_each(|file| file.page.clear());
        }
        let libraries = self.file.as_ref().map(|file| file.input.libraries().to_vec());
        self.copy_libraries(&mut target, Ok(libraries.unwrap_or_default()))
    }

    /// An error of the file, with the number of keys that were copied before.
    fn unreadable(&self, error: &Error) -> Trouble {
        let copied = match self.state.counts.copied {
            0 => "nothing was copied".to_owned(),
            keys => format!("{keys} keys were copied before"),
        };
        Trouble::Fatal(Error::new(error.code(), format!("{}\n{copied}", error.detail())))
    }
}

/// Limits the import to a rate.
struct Pace {
    rate: Option<u64>,
    /// When the keys so far would have been copied at that rate.
    free_at: Instant,
}

impl Pace {
    fn new(rate: Option<u64>) -> Pace {
        Pace { rate, free_at: Instant::now() }
    }

    /// Waits after a page of `keys` keys. Lost time is not made up for.
    fn wait(&mut self, keys: u64) {
        let Some(rate) = self.rate else { return };
        let now = Instant::now();
        self.free_at = self.free_at.max(now) + Duration::from_secs_f64(keys as f64 / rate as f64);
        thread::sleep(self.free_at - now);
    }
}
