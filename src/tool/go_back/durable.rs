//! Waits until a failover or a restart of Redis would keep the copy.

use std::{
    thread,
    time::{Duration, Instant},
};

use emberkeep_client::internal::resp::Value as Reply;

use crate::tool::{
    import::{
        connection::{Connection, Trouble},
        follow::{fence::parameter, position::Head, shards::Source, survey::Survey},
        source::field,
    },
    progress::say,
};

const POLL: Duration = Duration::from_millis(20);
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// How long a replica may make no progress.
const STALL_MAX: Duration = Duration::from_secs(30);

pub(super) fn wait(source: &mut Source, survey: &Survey) -> Result<(), Trouble> {
    let goals = source.shards.iter_mut().map(|shard| shard.head()).collect::<Result<Vec<_>, _>>()?;
    // The primaries are among them, and have reached their goals.
    for node in &survey.running {
        let reached = source
            .seed
            .connect(node, SILENCE_MAX)
            .and_then(|mut connection| catch_up(&mut connection, &goals));
        reached
            .map_err(|why| Trouble::Lost(format!("{why}\nif that node is lost, add --skip-node {node}")))?;
    }
    source.shards.iter_mut().try_for_each(|shard| persist(shard.connection()?))
}

fn catch_up(node: &mut Connection, goals: &[Head]) -> Result<(), Trouble> {
    let mut progress = (0, Instant::now());
    loop {
        let info = node.text("INFO", "replication")?;
        let head = Head::parse(&info);
        let goal = goals.iter().find(|goal| goal.history == head.history);
        if goal.is_some_and(|goal| goal.offset <= head.offset) {
            return Ok(());
        }
        // After a failover the offset grows too, but in a stream that never reaches the goal.
        let has_advanced = goal.is_some() && head.offset != progress.0;
        if has_advanced || field(&info, "master_sync_in_progress") == Some("1") {
            progress = (head.offset, Instant::now());
        }
        if head.is_primary || progress.1.elapsed() > STALL_MAX {
            return Err(Trouble::Lost(format!("{} does not get the copy from its primary", node.name)));
        }
        thread::sleep(POLL);
    }
}

/// Redis writes its append-only file before it replies. A Redis that only saves would restart with an older dump.
fn persist(primary: &mut Connection) -> Result<(), Trouble> {
    let mut info = primary.text("INFO", "persistence")?;
    let status = if field(&info, "aof_enabled") == Some("1") {
        "aof_last_write_status"
    } else if parameter(primary, "save")?.is_empty() {
        say(format_args!(
            "{} has no append-only file and does not save, so its restart would lose the copy",
            primary.name
        ));
        return Ok(());
    } else {
        // A save that runs already lacks the last keys.
        let mut has_begun = false;
        while !has_begun || field(&info, "rdb_bgsave_in_progress") == Some("1") {
            if !has_begun {
                has_begun = match primary.call(&[b"BGSAVE"])? {
                    Reply::Error(text) if text.contains("in progress") || text.contains("child process") => {
                        false
                    }
                    Reply::Error(text) => return Err(primary.refused(&text)),
                    _ => true,
                };
            }
            thread::sleep(POLL);
            info = primary.text("INFO", "persistence")?;
        }
        "rdb_last_bgsave_status"
    };
    match field(&info, status) {
        Some("ok") => Ok(()),
        _ => Err(Trouble::fatal(format!("{} cannot store the copy on its disk: read its log", primary.name))),
    }
}
