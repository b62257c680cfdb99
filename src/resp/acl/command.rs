//! `ACL`. API keys are shown as users, but `emberkeep key` changes them.

use std::{collections::HashSet, sync::Arc};

use emberkeep_client::internal::peer::nonce;

use super::{
    permission::Request,
    user_rules::{self, Refused, UNMATCHED},
};
use crate::{
    node::{
        Node,
        access::{Access, Pass},
        users::{DEFAULT_USER, User},
    },
    resp::{
        acl::{
            category::Categories,
            rules::{Permissions, Selector},
        },
        command::{
            admin::waiting::Waiting,
            listing::list_category,
            options::int,
            renaming::find_as,
            row::takes,
            subcommand::{other_subcommand, subcommands_of},
        },
        fail::{Done, Fail, quoted},
        renames::Renames,
        session::Session,
        shared::Shared,
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

/// The maximum total length of the rules in one `ACL SETUSER`.
const RULES_LEN_MAX: usize = 64 << 10;

pub(crate) fn acl<'a>(
    shared: &'a Arc<Shared>,
    session: &'a mut Session,
    args: Args<'a>,
    reply: &'a mut Reply<'_>,
) -> Waiting<'a> {
    Box::pin(async move {
        let by = session.pass.as_ref().ok_or(Fail::NO_AUTH)?;
        match (&args[1], args.len()) {
            (w, 3..) if is(w, "SETUSER") => set_user(shared, by, args).await.map(|()| reply.ok())?,
            (w, 3..) if is(w, "DELUSER") => reply.int(delete_users(&shared.node, by, args.from(2)).await?),
            (w, 2) if is(w, "LOAD") => {
                let settings = Some(&shared.config.users).filter(|settings| settings.file.is_some());
                let settings =
                    settings.ok_or(Fail::text("ERR This instance is not configured to use an ACL file."))?;
                shared.node.access().load_users(by, settings.read()?).await?;
                reply.ok();
            }
            _ => return describe(shared, session, args, reply),
        }
        shared.disconnect_revoked();
        Ok(())
    })
}

fn refuse_api_keys<'n>(access: &Access, mut names: impl Iterator<Item = &'n str>) -> Done {
    let keys = HashSet::<_>::from_iter(access.grants()?.into_iter().map(|grant| grant.name));
    if let Some(name) = names.find(|name| keys.contains(*name) && access.user(name).is_none()) {
        return Err(Fail::error(format_args!(
            "'{name}' is an API key: see `emberkeep key add` and `key revoke`"
        )));
    }
    Ok(())
}

async fn set_user(shared: &Shared, by: &Pass, args: Args<'_>) -> Done {
    let (node, name) = (&shared.node, user_rules::check_name(&args[2]).map_err(Fail::error)?);
    refuse_api_keys(node.access(), [name].into_iter())?;
    if args.bytes() > RULES_LEN_MAX {
        return Err(Fail::error(format_args!("the rules are too long, max={RULES_LEN_MAX}")));
    }
    node.access()
        .change_users(by, |users| {
            let user = user_rules::apply(
                node.access().user_in(users, name).unwrap_or_default(),
                args.from(3).iter(),
                shared.config.users.has_channels,
            );
            let user = user.map_err(|Refused(rule, why)| match why {
                UNMATCHED => Fail::error(format_args!("{why} starting at '{rule}'.")),
                _ => Fail::error(format_args!("Error in ACL SETUSER modifier '{rule}': {why}")),
            })?;
            // `ACL LIST` could not show where such a selector ends. One from a file must not block a revocation.
            let is_known = |rules| users.all.get(name).is_some_and(|old| old.selectors.contains(rules));
            if user.selectors.iter().skip(1).any(|rules| rules.contains(") ") && !is_known(rules)) {
                return Err(Fail::error(
                    "a rule inside a selector cannot end with a parenthesis: write [)] in a pattern",
                ));
            }
            users.put(
                name,
                User { overrides_keys: name == DEFAULT_USER && node.access().has_closing_key(), ..user },
            );
            Ok(())
        })
        .await
}

async fn delete_users(node: &Arc<Node>, by: &Pass, names: Args<'_>) -> Result<i64, Fail> {
    let names = || names.iter().filter_map(|name| str::from_utf8(name).ok());
    if names().any(|name| name == DEFAULT_USER) {
        return Err(Fail::text("ERR The 'default' user cannot be removed"));
    }
    refuse_api_keys(node.access(), names())?;
    node.access()
        .change_users(by, |users| Ok(names().filter_map(|name| users.all.remove(name)).count() as i64))
        .await
}

/// The API keys and those of `users` that a client may see. A key other than an admin's sees only itself, and no hash of a key is shown.
fn visible(access: &Access, own: &Permissions, users: Vec<String>) -> Result<Vec<(User, Permissions)>, Fail> {
    let of_key = |grant| (User { is_on: true, ..User::default() }, Permissions::of_key(grant));
    if let Some(grant) = own.api_key.clone().filter(|_| !own.is_unlimited) {
        return Ok(vec![of_key(grant)]);
    }
    let users = users
        .iter()
        .filter_map(|name| access.user(name).map(|user| (user.clone(), Permissions::of_user(name, &user))));
    Ok(access.grants()?.into_iter().map(Arc::new).map(of_key).chain(users).collect())
}

/// The subcommands that change no user.
fn describe(shared: &Shared, session: &Session, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let all = || visible(shared.node.access(), &session.permissions, shared.node.access().user_names());
    let named = || {
        let found = visible(
            shared.node.access(),
            &session.permissions,
            vec![String::from_utf8_lossy(&args[2]).into_owned()],
        );
        found.map(|found| found.into_iter().rfind(|(_, permissions)| *permissions.name.as_bytes() == args[2]))
    };
    match (&args[1], args.len()) {
        (w, 2) if is(w, "WHOAMI") => reply.bulk(session.permissions.name.as_bytes()),
        (w, 2) if is(w, "USERS") => {
            write_texts(all()?.iter().map(|(_, permissions)| &permissions.name), reply)
        }
        (w, 2) if is(w, "LIST") => write_texts(all()?.iter().map(line), reply),
        (w, 3) if is(w, "GETUSER") => match named()? {
            Some((user, permissions)) => write_user(&user, &permissions.selectors, reply),
            None => reply.nil(),
        },
        (w, 2) if is(w, "CAT") => write_texts(Categories::all().names().iter(), reply),
        (w, 3) if is(w, "CAT") => {
            let name = quoted(&args[2]);
            list_category(
                &Renames::default(),
                Categories::parse(&name)
                    .ok_or_else(|| Fail::error(format_args!("Unknown category '{name}'")))?,
                reply,
            );
        }
        (w, 2 | 3) if is(w, "GENPASS") => {
            let bits @ 1..=4096 = args.get(2).map_or(Ok(256), int)? else {
                return Err(Fail::text(
                    "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096",
                ));
            };
            reply.bulk(&Vec::from_iter(
                std::iter::repeat_with(nonce).flat_map(String::into_bytes).take((bits as usize).div_ceil(4)),
            ));
        }
        (w, 4..) if is(w, "DRYRUN") => {
            let (_, permissions) =
                named()?.ok_or_else(|| Fail::error(format_args!("User '{}' not found", quoted(&args[2]))))?;
            dry_run(&shared.redis_conf.renames, &permissions, session.namespace, args.from(3), reply)?;
        }
        (w, 3) if is(w, "LOG") && is(&args[2], "RESET") => {
            shared.acl_log.reset();
            reply.ok();
        }
        (w, 2 | 3) if is(w, "LOG") => shared.acl_log.write(
            args.get(2).map_or(Ok(10), int)?.max(0) as usize,
            shared.node.storage().now(),
            reply,
        ),
        (w, 2) if is(w, "SAVE") => {
            return Err(Fail::text(
                "ERR this server never writes an ACL file: users are stored with the data at once, and ACL LIST prints them",
            ));
        }
        _ => return other_subcommand("ACL", args, reply),
    }
    Ok(())
}

fn dry_run(
    renames: &Renames,
    permissions: &Permissions,
    database: u16,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Done {
    let is_known = |request: &Request<'_>| {
        args.len() == 1 || request.subcommand().is_some() || subcommands_of(request.command.name).is_empty()
    };
    let (command, restored) = (find_as(renames, &args[0]), renames.restore(args));
    let args = restored.as_ref().map_or(args, |restored| restored.args());
    let request = command.map(|command| Request { database, command, args }).filter(is_known);
    let request =
        request.ok_or_else(|| Fail::error(format_args!("Command '{}' not found", quoted(&args[0]))))?;
    if !takes(request.subcommand().map_or(request.command.arity, |row| row.arity), args.len()) {
        return Err(Fail::arity(&request.name()));
    }
    match request.decide(permissions) {
        Ok(()) => reply.ok(),
        Err(denial) => reply.bulk(request.explain(permissions, denial, true).as_bytes()),
    }
    Ok(())
}

fn flags(user: &User) -> Vec<&'static str> {
    [
        Some(if user.is_on { "on" } else { "off" }),
        user.is_nopass.then_some("nopass"),
        Some("sanitize-payload"),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// The line of an ACL file.
fn line((user, permissions): &(User, Permissions)) -> String {
    let hashes = user.hashes.iter().map(|hash| format!(" #{hash}"));
    let selectors = permissions
        .selectors
        .iter()
        .enumerate()
        .map(|(at, selector)| if at == 0 { format!(" {selector}") } else { format!(" ({selector})") });
    format!(
        "user {} {}{}",
        permissions.name,
        flags(user).join(" "),
        String::from_iter(hashes.chain(selectors))
    )
}

fn write_user(user: &User, selectors: &[Selector], reply: &mut Reply<'_>) {
    // `databases` is absent unless it limits the user, as in the version of Redis that this server reports.
    let fields = |selector: &Selector| 3 + usize::from(!selector.has_all_databases());
    let write = |selector: &Selector, reply: &mut Reply<'_>| {
        let described = ["commands", "keys", "channels", "databases"].into_iter().zip(selector.describe());
        described.take(fields(selector)).for_each(|(name, rules)| reply.bulks([name, &rules]));
    };
    let blank = Selector::default();
    let ((root, others), flags) = (selectors.split_first().unwrap_or((&blank, &[])), flags(user));
    reply.map(3 + fields(root));
    reply.bulk(b"flags");
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"passwords");
    write_texts(user.hashes.iter(), reply);
    write(root, reply);
    reply.bulk(b"selectors");
    reply.array(others.len());
    for selector in others {
        reply.map(fields(selector));
        write(selector, reply);
    }
}

fn write_texts(texts: impl ExactSizeIterator<Item = impl AsRef<[u8]>>, reply: &mut Reply<'_>) {
    reply.array(texts.len());
    texts.for_each(|text| reply.bulk(text.as_ref()));
}
