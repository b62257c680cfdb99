//! Commands that report on the server.

use super::{
    info,
    link::{LinkReport, redis_address},
};
use crate::{
    name::{PRODUCT, REDIS_VERSION, VERSION},
    node::{
        Role, UnixMillis,
        traffic::{Slow, SlowLog},
    },
    resp::{
        command::{
            control::Control,
            options::int,
            row::takes,
            subcommand::{find_subcommand, other_subcommand},
        },
        fail::{Done, Fail},
        wire::{
            number,
            reply::Reply,
            request::{Args, is},
        },
    },
};

pub(crate) fn ok(_: &mut Control<'_>, _: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply.ok();
    Ok(())
}

pub(crate) fn info(control: &mut Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply.verbatim(&info::text(control.shared, &info::sections(args)));
    Ok(())
}

pub(crate) fn lolwut(_: &mut Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    args.get(2).filter(|_| is(&args[1], "VERSION")).map(int).transpose()?;
    reply.verbatim(&format!("{PRODUCT} {VERSION}, which answers as Redis ver. {REDIS_VERSION}\n"));
    Ok(())
}

pub(crate) fn module(_: &mut Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    if args.len() != 2 || !is(&args[1], "LIST") {
        return other_subcommand("MODULE", args, reply);
    }
    reply.array(0);
    Ok(())
}

pub(crate) fn time(control: &mut Control<'_>, _: Args<'_>, reply: &mut Reply<'_>) -> Done {
    write_time(control.shared.node.storage().now(), reply);
    Ok(())
}

pub(crate) fn write_time(UnixMillis(now): UnixMillis, reply: &mut Reply<'_>) {
    reply.array(2);
    reply.bulks([&(now / 1000).to_string(), &(now % 1000 * 1000).to_string()]);
}

pub(crate) fn lastsave(control: &mut Control<'_>, _: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply.int(info::last_save(control.shared) as i64);
    Ok(())
}

/// The offset of a replica is that of its primary minus the number of frames that it lacks, because LSNs have gaps.
pub(crate) fn role(control: &mut Control<'_>, _: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let node = &control.shared.node;
    if control.shared.is_sentinel {
        reply.array(2);
        reply.bulk(b"sentinel");
        reply.array(1);
        reply.bulk(control.shared.settings.sentinel_name.as_bytes());
        return Ok(());
    }
    let appended = node.storage().stats().appended.0 as i64;
    if node.log().role() == Role::Primary {
        let replicas = node.log().answering_replicas();
        reply.array(3);
        reply.bulk(b"master");
        reply.int(appended);
        reply.array(replicas.len());
        for replica in replicas {
            let (host, port) = redis_address(&replica.at);
            reply.array(3);
            reply.bulk(host.as_bytes());
            reply.bulk(port.to_string().as_bytes());
            reply.bulk((appended - replica.behind_frames as i64).to_string().as_bytes());
        }
        return Ok(());
    }
    LinkReport::of(node).write_role(reply);
    Ok(())
}

pub(crate) fn slowlog(control: &mut Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    use_log("SLOWLOG", &control.shared.node.traffic().slow_log, args, reply)
}

/// `SLOWLOG`, with the kind of log as the last argument.
pub(crate) fn commandlog(control: &mut Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    if args.len() == 2
        || !find_subcommand("COMMANDLOG", &args[1]).is_some_and(|row| takes(row.arity, args.len()))
    {
        return other_subcommand("COMMANDLOG", args, reply);
    }
    let log = match &args[args.len() - 1] {
        w if is(w, "slow") => &control.shared.node.traffic().slow_log,
        w if is(w, "large-request") => &control.shared.large_logs[0],
        w if is(w, "large-reply") => &control.shared.large_logs[1],
        _ => {
            return Err(Fail::text(
                "ERR type should be one of the following: slow, large-request, large-reply",
            ));
        }
    };
    use_log("COMMANDLOG", log, args.range(0, args.len() - 1), reply)
}

fn use_log(command: &str, log: &SlowLog, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    match (&args[1], args.len()) {
        (w, 2) if is(w, "LEN") => reply.int(log.count() as i64),
        (w, 2) if is(w, "RESET") => {
            log.reset();
            reply.ok();
        }
        (w, 2 | 3) if is(w, "GET") => {
            let count = args.get(2).map_or(Some(10), number::integer).filter(|count| *count >= -1);
            let count = count.ok_or(Fail::text("ERR count should be greater than or equal to -1"))?;
            let entries = log.newest(usize::try_from(count).unwrap_or(usize::MAX));
            reply.array(entries.len());
            entries.iter().for_each(|slow| write_slow(slow, reply));
        }
        _ => return other_subcommand(command, args, reply),
    }
    Ok(())
}

fn write_slow(slow: &Slow, reply: &mut Reply<'_>) {
    reply.array(6);
    reply.int(slow.id as i64);
    reply.int(slow.at_secs as i64);
    reply.int(slow.micros as i64);
    reply.array(slow.args.len());
    slow.args.iter().for_each(|arg| reply.bulk(arg));
    reply.bulk(slow.client.as_bytes());
    reply.bulk(slow.name.as_bytes());
}
