//! `CLIENT LIST` and `CLIENT KILL`: all connections, and filters that select some of them.

use std::time::Duration;

use crate::resp::{
    client::Client,
    command::{control::Control, options::Words},
    fail::{Done, Fail, quoted},
    wire::{
        number,
        reply::Reply,
        request::{Args, is},
    },
};

/// Selects the connections that meet all of its conditions.
#[derive(Debug, Default)]
struct Filter<'a> {
    ids: Option<Vec<i64>>,
    address: Option<&'a [u8]>,
    local: Option<&'a [u8]>,
    user: Option<&'a [u8]>,
    /// The `TYPE` filter. No connection of this port is a `master` or a `replica`.
    kind: Option<&'static str>,
    older_than: Option<Duration>,
    except: Option<u64>,
}

impl Filter<'_> {
    fn selects(&self, client: &Client, now: Duration) -> bool {
        let about = client.about();
        self.ids.as_ref().is_none_or(|ids| ids.contains(&(client.id as i64)))
            && self.address.is_none_or(|address| address == client.peer.to_string().as_bytes())
            && self.local.is_none_or(|address| address == client.local.to_string().as_bytes())
            && self.user.is_none_or(|user| user == about.user().as_bytes())
            && self.kind.is_none_or(|kind| kind == if about.listens() { "pubsub" } else { "normal" })
            && self.older_than.is_none_or(|age| now.saturating_sub(client.connected) >= age)
            && self.except != Some(client.id)
    }
}

fn kind_of(word: &[u8]) -> Result<&'static str, Fail> {
    let kind = ["normal", "master", "replica", "slave", "pubsub"].into_iter().find(|name| is(word, name));
    kind.ok_or_else(|| Fail::Text(format!("ERR Unknown client type '{}'", word.escape_ascii()).into()))
}

pub(super) fn list(control: &Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let mut filter = Filter::default();
    match args.get(2) {
        None => {}
        Some(w) if is(w, "ID") && args.len() > 3 => {
            let ids = args.from(3).iter().map(number::integer).collect::<Option<_>>();
            filter.ids = Some(ids.ok_or(Fail::text("ERR Invalid client ID"))?);
        }
        Some(w) if is(w, "TYPE") && args.len() == 4 => filter.kind = Some(kind_of(&args[3])?),
        Some(_) => return Err(Fail::SYNTAX),
    }
    let (clients, now) = (control.shared.clients(), control.shared.node.uptime());
    let selected = clients.iter().filter(|client| filter.selects(client, now));
    reply.verbatim(&selected.map(|client| client.line(now)).collect::<String>());
    Ok(())
}

pub(super) fn kill(control: &mut Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    if args.len() == 3 {
        if kill_all(control, &Filter { address: args.get(2), ..Filter::default() }) == 0 {
            return Err(Fail::text("ERR No such client"));
        }
        reply.ok();
        return Ok(());
    }
    let own = Some(control.session.client.id);
    let (mut filter, mut words) = (Filter { except: own, ..Filter::default() }, Words::new(args, 2));
    while let Some(word) = words.next() {
        let value = words.value()?;
        let positive = |wrong| number::integer(value).filter(|number| *number > 0).ok_or(Fail::text(wrong));
        match word {
            w if is(w, "ID") => filter.ids = Some(vec![positive("ERR client-id should be greater than 0")?]),
            w if is(w, "ADDR") => filter.address = Some(value),
            w if is(w, "LADDR") => filter.local = Some(value),
            w if is(w, "USER") => {
                let (node, name) = (&control.shared.node, String::from_utf8_lossy(value));
                if node.access().user(&name).is_none()
                    && node.access().grants()?.iter().all(|grant| grant.name != name)
                {
                    return Err(Fail::error(format_args!("No such user '{}'", quoted(value))));
                }
                filter.user = Some(value);
            }
            w if is(w, "TYPE") => filter.kind = Some(kind_of(value)?),
            w if is(w, "MAXAGE") => {
                number::integer(value).ok_or(Fail::text("ERR maxage is not an integer or out of range"))?;
                filter.older_than = Some(Duration::from_secs(
                    positive("ERR maxage should be greater than 0")?.unsigned_abs(),
                ));
            }
            w if is(w, "SKIPME") && (is(value, "yes") || is(value, "no")) => {
                filter.except = own.filter(|_| is(value, "yes"))
            }
            _ => return Err(Fail::SYNTAX),
        }
    }
    reply.int(kill_all(control, &filter));
    Ok(())
}

fn kill_all(control: &mut Control<'_>, filter: &Filter<'_>) -> i64 {
    let (mut clients, now) = (control.shared.clients(), control.shared.node.uptime());
    clients.retain(|client| !client.is_killed() && filter.selects(client, now));
    for client in &clients {
        if client.id == control.session.client.id {
            // Closes after this reply.
            control.session.closing = true;
        } else {
            client.kill();
        }
    }
    clients.len() as i64
}
