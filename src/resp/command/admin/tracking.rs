//! `CLIENT TRACKING`, `CACHING`, `GETREDIR` and `TRACKINGINFO`.

use crate::resp::{
    command::{
        control::Control,
        options::{Words, int},
    },
    events::tracking::Mode,
    fail::{Done, Fail},
    session::Tracked,
    wire::{
        reply::Reply,
        request::{Args, is},
    },
};

/// The most prefixes that one client may have. Each write is compared with all of them.
const PREFIXES_MAX: usize = 1000;
const PREFIX_LEN_MAX: usize = 4096;

/// `CLIENT TRACKING ON`.
pub(super) fn begin(control: &mut Control<'_>, args: Args<'_>) -> Done {
    let mut mode = parse(control, args)?;
    let old = control.session.tracked.as_ref().map(|tracked| &tracked.mode);
    let wrong = match old {
        _ if !mode.is_broadcast && !mode.prefixes.is_empty() => {
            "PREFIX option requires BCAST mode to be enabled"
        }
        Some(old) if old.is_broadcast != mode.is_broadcast => {
            "You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it with a different mode."
        }
        _ if mode.is_broadcast && (mode.opts_in || mode.opts_out) => {
            "OPTIN and OPTOUT are not compatible with BCAST"
        }
        _ if mode.opts_in && mode.opts_out => "You can't use OPTIN and OPTOUT at the same time",
        Some(old) if mode.opts_in && old.opts_out || mode.opts_out && old.opts_in => {
            "You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it with a different mode."
        }
        _ => "",
    };
    if !wrong.is_empty() {
        return Err(Fail::Text(format!("ERR {wrong}").into()));
    }
    if mode.is_broadcast {
        mode.prefixes = merged(old.map(|old| old.prefixes.clone()).unwrap_or_default(), mode.prefixes)?;
    }
    let (shared, session) = (control.shared, &mut *control.session);

    shared.changes.tracking.begin(
        session.client.id,
        mode.clone(),
        session.mailbox(shared),
        session.permissions.clone(),
    );
    shared.changes.adjust();
    session.tracked = Some(Box::new(Tracked { mode, is_exception: false, is_announced: false }));
    Ok(())
}

fn parse(control: &Control<'_>, args: Args<'_>) -> Result<Mode, Fail> {
    let (mut mode, mut words) = (Mode::default(), Words::new(args, 3));
    while let Some(word) = words.next() {
        match word {
            w if is(w, "REDIRECT") && mode.redirect.is_some() => {
                return Err(Fail::text("ERR A client can only redirect to a single other client"));
            }
            w if is(w, "REDIRECT") => {
                let id = int(words.value()?)?.cast_unsigned();
                // The names of keys must not reach a client with other rights.
                let user = control.session.client.about().permissions.clone();
                if !control
                    .shared
                    .clients()
                    .iter()
                    .any(|client| client.id == id && client.about().permissions == user)
                {
                    return Err(Fail::text("ERR The client ID you want redirect to does not exist"));
                }
                mode.redirect = Some(id);
            }
            w if is(w, "PREFIX") => mode.prefixes.push(words.value()?.to_vec()),
            w if is(w, "BCAST") => mode.is_broadcast = true,
            w if is(w, "OPTIN") => mode.opts_in = true,
            w if is(w, "OPTOUT") => mode.opts_out = true,
            w if is(w, "NOLOOP") => mode.no_loop = true,
            _ => return Err(Fail::SYNTAX),
        }
    }
    Ok(mode)
}

/// Adds prefixes to those of a client. Without any, it gets all keys.
fn merged(mut all: Vec<Vec<u8>>, new: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, Fail> {
    if all.len() + new.len() > PREFIXES_MAX || new.iter().any(|prefix| prefix.len() > PREFIX_LEN_MAX) {
        return Err(Fail::Text(
            format!("ERR a client may track {PREFIXES_MAX} prefixes of up to {PREFIX_LEN_MAX} bytes").into(),
        ));
    }
    if new.is_empty() && !all.contains(&Vec::new()) {
        all.push(Vec::new());
    }
    for prefix in new {
        if let Some(other) = all.iter().find(|other| other.starts_with(&prefix) || prefix.starts_with(other))
        {
            let (prefix, other) = (prefix.escape_ascii(), other.escape_ascii());
            let what = format!(
                "ERR Prefix '{prefix}' overlaps with an existing prefix '{other}'. Prefixes for a single client must not overlap."
            );
            return Err(Fail::Text(what.into()));
        }
        all.push(prefix);
    }
    Ok(all)
}

/// `CLIENT CACHING`: makes an exception for the next command, or transaction.
pub(super) fn caching(control: &mut Control<'_>, word: &[u8]) -> Done {
    let off = "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled";
    let tracked = control.session.tracked.as_mut().ok_or(Fail::text(off))?;
    match word {
        w if is(w, "YES") && !tracked.mode.opts_in => {
            Err(Fail::text("ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."))
        }
        w if is(w, "NO") && !tracked.mode.opts_out => {
            Err(Fail::text("ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."))
        }
        w if is(w, "YES") || is(w, "NO") => {
            (tracked.is_exception, tracked.is_announced) = (true, true);
            Ok(())
        }
        _ => Err(Fail::SYNTAX),
    }
}

/// The id of `CLIENT GETREDIR`: 0 without a redirect, and -1 without tracking.
pub(super) fn redirect(control: &Control<'_>) -> i64 {
    control.session.tracked.as_ref().map_or(-1, |tracked| tracked.mode.redirect.unwrap_or(0).cast_signed())
}

pub(super) fn info(control: &Control<'_>, reply: &mut Reply<'_>) {
    let tracked = control.session.tracked.as_deref();
    let (mode, is_exception) =
        tracked.map(|tracked| (tracked.mode.clone(), tracked.is_exception)).unwrap_or_default();
    let flags = [
        (true, if tracked.is_some() { "on" } else { "off" }),
        (mode.is_broadcast, "bcast"),
        (mode.opts_in, "optin"),
        (mode.opts_in && is_exception, "caching-yes"),
        (mode.opts_out, "optout"),
        (mode.opts_out && is_exception, "caching-no"),
        (mode.no_loop, "noloop"),
        (control.shared.changes.tracking.is_broken(control.session.client.id), "broken_redirect"),
    ];
    let flags = flags.iter().filter(|(is_set, _)| *is_set);
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(flags.clone().count());
    flags.for_each(|(_, flag)| reply.bulk(flag.as_bytes()));
    reply.bulk(b"redirect");
    reply.int(redirect(control));
    reply.bulk(b"prefixes");
    reply.array(mode.prefixes.len());
    mode.prefixes.iter().for_each(|prefix| reply.bulk(prefix));
}
