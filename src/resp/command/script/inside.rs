//! The server commands that a script may call. A script holds locks, so they must neither wait nor read keys by themselves.

use crate::resp::{
    command::{
        admin::{info, server::write_time, waiting::without_waiting},
        keys::Keys,
        pubsub,
        row::OnKeys,
    },
    fail::{Done, Fail},
    wire::{reply::Reply, request::Args},
};

/// The sections of `INFO` that need no key.
const SECTIONS: [&str; 5] = ["server", "clients", "memory", "replication", "cluster"];

pub(crate) fn find(name: &str) -> Option<OnKeys> {
    Some(match name {
        "echo" | "ping" => echo,
        "info" => some_info,
        "wait" | "waitaof" => |keys, args, reply| without_waiting(keys.shared, args, reply),
        "publish" | "spublish" => publish,
        "pubsub" => |keys, args, reply| pubsub::describe(&keys.shared.hub, args, reply),
        // Time is frozen during a script, as it is for deadlines.
        "time" => |keys, _, reply| {
            write_time(keys.now(), reply);
            Ok(())
        },
        _ => return None,
    })
}

fn echo(_: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    match args.len() {
        1 => reply.simple("PONG"),
        2 => reply.bulk(&args[1]),
        _ => return Err(Fail::arity("ping")),
    }
    Ok(())
}

fn some_info(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let mut asked = info::sections(args);
    if asked.is_empty() {
        asked = SECTIONS.map(str::to_owned).into();
    }
    if !asked.iter().all(|name| SECTIONS.contains(&&**name)) {
        return Err(Fail::Text(
            format!("ERR a script can read these sections of INFO: {}", SECTIONS.join(" ")).into(),
        ));
    }
    reply.verbatim(&info::text(keys.shared, &asked));
    Ok(())
}

/// Publishes a message, which is sent once the script has committed.
fn publish(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let message = pubsub::message_of(keys.shared, args, Default::default())?;
    reply.int(keys.shared.hub.audience(message.audience, &message.channel) as i64);
    keys.publish(message)
}
