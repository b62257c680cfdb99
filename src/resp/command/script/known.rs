//! The known scripts, and how to find one by its text or digest.
//!
//! Two texts are the same script if they differ only in formatting ([`normal`]). In doubtful cases they count as different.
//!
//! Sources: the libraries named beside each row, in their releases of 2025 and 2026.

use std::{
    collections::HashMap,
    sync::{LazyLock, RwLock},
};

use sha1_smol::Sha1;

use super::operations::{self as ops, Operation, celery};

/// The most digests in [`BY_DIGEST`].
const REMEMBERED_MAX: usize = 1000;

/// A known script.
#[derive(Debug)]
pub struct Known {
    /// The libraries that send it.
    pub of: &'static str,
    /// Its text, in any formatting.
    pub text: &'static str,
    pub run: Operation,
}

/// Known scripts with their texts.
pub static KNOWN: &[Known] = &[
    Known {
        of: "redis-py Lock.release; aioredis, dogpile.cache, django-redis",
        text: "local token = redis.call('get', KEYS[1])
            if not token or token ~= ARGV[1] then return 0 end
            redis.call('del', KEYS[1])
            return 1",
        run: ops::delete_if_equal,
    },
    Known {
        of: "redis-py Lock.extend",
        text: "local token = redis.call('get', KEYS[1])
            if not token or token ~= ARGV[1] then return 0 end
            local expiration = redis.call('pttl', KEYS[1])
            if not expiration then expiration = 0 end
            if expiration < 0 then return 0 end
            local newttl = ARGV[2]
            if ARGV[3] == \"0\" then newttl = ARGV[2] + expiration end
            redis.call('pexpire', KEYS[1], newttl)
            return 1",
        run: ops::extend_lock,
    },
    Known {
        of: "redis-py Lock.reacquire",
        text: "local token = redis.call('get', KEYS[1])
            if not token or token ~= ARGV[1] then return 0 end
            redis.call('pexpire', KEYS[1], ARGV[2])
            return 1",
        run: ops::expire_if_equal,
    },
    Known {
        of: "the documentation of SET; redlock-py, redlock 3, pottery, Laravel, aiocache, bull, many more",
        text: "if redis.call(\"get\",KEYS[1]) == ARGV[1] then return redis.call(\"del\",KEYS[1]) else return 0 end",
        run: ops::delete_if_equal,
    },
    Known {
        of: "redsync 4, redlock 3, pottery: extend",
        text: "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('pexpire', KEYS[1], ARGV[2]) else return 0 end",
        run: ops::expire_if_equal,
    },
    Known {
        of: "redsync 4: unlock",
        text: "local val = redis.call('get', KEYS[1])
            if val == ARGV[1] then return redis.call('del', KEYS[1])
            elseif val == false then return -1
            else return 0 end",
        run: ops::delete_if_equal_or_tell,
    },
    Known {
        of: "redsync 4: extend, or lock again",
        text: "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('pexpire', KEYS[1], ARGV[2])
            elseif redis.call('set', KEYS[1], ARGV[1], 'PX', ARGV[2], 'NX') then return 1
            else return 0 end",
        run: ops::expire_if_equal_or_lock,
    },
    Known {
        of: "redlock 3: lock",
        text: "return redis.call('set', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2])",
        run: ops::lock,
    },
    Known {
        of: "redlock 4 and 5: lock",
        text: "for i, key in ipairs(KEYS) do if redis.call('exists', key) == 1 then return 0 end end
            for i, key in ipairs(KEYS) do redis.call('set', key, ARGV[1], 'PX', ARGV[2]) end
            return #KEYS",
        run: ops::lock_all,
    },
    Known {
        of: "redlock 4 and 5: extend",
        text: "for i, key in ipairs(KEYS) do if redis.call('get', key) ~= ARGV[1] then return 0 end end
            for i, key in ipairs(KEYS) do redis.call('set', key, ARGV[1], 'PX', ARGV[2]) end
            return #KEYS",
        run: ops::extend_all,
    },
    Known {
        of: "redlock 4 and 5: unlock",
        text: "local count = 0
            for i, key in ipairs(KEYS) do
            if redis.call('get', key) == ARGV[1] then redis.pcall('del', key) count = count + 1 end
            end
            return count",
        run: ops::unlock_all,
    },
    Known {
        of: "pottery: how long a lock lasts",
        text: "if redis.call('get', KEYS[1]) == ARGV[1] then
            local pttl = redis.call('pttl', KEYS[1])
            return (pttl > 0) and pttl or 0
            else return 0 end",
        run: ops::time_left_if_equal,
    },
    Known {
        of: "aioredlock: lock and extend",
        text: "local identifier = redis.call('get', KEYS[1])
            if not identifier or identifier == ARGV[1] then
            return redis.call('set', KEYS[1], ARGV[1], 'PX', ARGV[2])
            else return redis.error_reply('ERROR') end",
        run: ops::lock_or_extend,
    },
    Known {
        of: "aioredlock: unlock",
        text: "local identifier = redis.call('get', KEYS[1])
            if not identifier then return redis.status_reply('OK')
            elseif identifier == ARGV[1] then return redis.call('del', KEYS[1])
            else return redis.error_reply('ERROR') end",
        run: ops::unlock_or_fail,
    },
    Known {
        of: "aioredlock: how long a lock lasts",
        text: "local identifier = redis.call('get', KEYS[1])
            if not identifier then return redis.error_reply('ERROR')
            elseif identifier == ARGV[1] then return redis.call('ttl', KEYS[1])
            else return redis.error_reply('ERROR') end",
        run: ops::ttl_or_fail,
    },
    Known {
        of: "Laravel, refresh of a lock",
        text: "if redis.call('get',KEYS[1]) == ARGV[1] then return redis.call('expire',KEYS[1],ARGV[2]) else return 0 end",
        run: ops::expire_seconds_if_equal,
    },
    Known {
        of: "Laravel Cache::add",
        text: "return redis.call('exists',KEYS[1])<1 and redis.call('setex',KEYS[1],ARGV[2],ARGV[1])",
        run: ops::add_with_seconds,
    },
    Known {
        of: "django-redis incr",
        text: "local exists = redis.call('EXISTS', KEYS[1])
            if (exists == 1) then return redis.call('INCRBY', KEYS[1], ARGV[1])
            else return false end",
        run: ops::add_if_present,
    },
    Known {
        of: "limits, fixed window",
        text: "local current
            local amount = tonumber(ARGV[2])
            current = redis.call(\"incrby\", KEYS[1], amount)
            if tonumber(current) == amount then
            redis.call(\"expire\", KEYS[1], ARGV[1])
            end
            return current",
        run: ops::count_in_window,
    },
    Known {
        of: "limits, reset",
        text: "local keys = redis.call('keys', KEYS[1])
            local res = 0
            for i=1,#keys,5000 do
            res = res + redis.call(
            'del', unpack(keys, i, math.min(i+4999, #keys))
            )
            end
            return res",
        run: ops::delete_matching,
    },
    Known {
        of: "limits, sliding window counter",
        text: "local limit = tonumber(ARGV[1])
            local expiry = tonumber(ARGV[2]) * 1000
            local amount = tonumber(ARGV[3])
            if amount > limit then return false end
            local current_ttl = tonumber(redis.call('pttl', KEYS[2]))
            if current_ttl > 0 and current_ttl < expiry then
            redis.call('rename', KEYS[2], KEYS[1])
            redis.call('set', KEYS[2], 0, 'PX', current_ttl + expiry)
            end
            local previous_count = tonumber(redis.call('get', KEYS[1])) or 0
            local previous_ttl = tonumber(redis.call('pttl', KEYS[1])) or 0
            local current_count = tonumber(redis.call('get', KEYS[2])) or 0
            current_ttl = tonumber(redis.call('pttl', KEYS[2])) or 0
            if previous_ttl <= 0 then previous_ttl = 0 end
            if current_ttl <= 0 then current_ttl = 0 end
            local weighted_count = math.floor(previous_count * previous_ttl / expiry) + current_count
            if (weighted_count + amount) > limit then return false end
            if redis.call('exists', KEYS[2]) == 1 then
            redis.call('incrby', KEYS[2], amount)
            else
            redis.call('set', KEYS[2], amount, 'PX', expiry * 2)
            end
            return true",
        run: ops::slide,
    },
    Known {
        of: "limits, sliding window counter, what is left",
        text: "local expiry = tonumber(ARGV[1]) * 1000
            local previous_count = redis.call('get', KEYS[1])
            local previous_ttl = redis.call('pttl', KEYS[1])
            local current_count = redis.call('get', KEYS[2])
            local current_ttl = redis.call('pttl', KEYS[2])
            if current_ttl > 0 and current_ttl < expiry then
            redis.call('rename', KEYS[2], KEYS[1])
            redis.call('set', KEYS[2], 0, 'PX', current_ttl + expiry)
            previous_count = redis.call('get', KEYS[1])
            previous_ttl = redis.call('pttl', KEYS[1])
            current_count = redis.call('get', KEYS[2])
            current_ttl = redis.call('pttl', KEYS[2])
            end
            return {previous_count, previous_ttl, current_count, current_ttl}",
        run: ops::windows,
    },
    Known {
        of: "rate-limiter-flexible, RateLimiterRedis",
        text: "redis.call('set', KEYS[1], 0, 'EX', ARGV[2], 'NX')
            local consumed = redis.call('incrby', KEYS[1], ARGV[1])
            local ttl = redis.call('pttl', KEYS[1])
            if ttl == -1 then
            redis.call('expire', KEYS[1], ARGV[2])
            ttl = 1000 * ARGV[2]
            end
            return {consumed, ttl}",
        run: ops::consume,
    },
];

/// More known scripts, each with the digest of its [`normal`] form in the place of its text.
pub static FINGERPRINTED: &[Known] = &[
    Known {
        of: "kombu, refresh of a binding",
        text: "c44ad069dd8fe5bb79b2568930dea8ee956f00e6",
        run: celery::refresh_binding,
    },
    Known {
        of: "kombu, sweep of bindings",
        text: "ac59bf4136670c25e2b2e8f5408eeb0ed0a32a7e",
        run: celery::sweep_bindings,
    },
    Known {
        of: "Celery, result in a chord",
        text: "1816225c6e0c35532bb588fc0830e64c6052ca34",
        run: celery::return_chord_part,
    },
    Known {
        of: "Celery, end of a chord",
        text: "4306efdac1700b304ad59aaa126b639122087e99",
        run: celery::clean_up_chord,
    },
    Known {
        of: "Celery, claim of a chord",
        text: "f47518853dfef4845db42d3944bdf10502d89eec",
        run: celery::extend_chord_claim,
    },
];

/// By the digests of the texts in the table, and of the texts that clients have sent.
static BY_DIGEST: LazyLock<RwLock<HashMap<String, &'static Known>>> =
    LazyLock::new(|| RwLock::new(KNOWN.iter().map(|known| (digest(known.text.as_bytes()), known)).collect()));

static BY_TEXT: LazyLock<HashMap<String, &'static Known>> =
    LazyLock::new(|| KNOWN.iter().filter_map(|known| Some((normal(known.text)?, known))).collect());

/// The known script with this text.
pub fn by_text(text: &[u8]) -> Option<&'static Known> {
    let text = std::str::from_utf8(text).ok()?;
    let text = normal(text)?;
    BY_TEXT.get(&text).copied().or_else(|| {
        let fingerprint = digest(text.as_bytes());
        FINGERPRINTED.iter().find(|known| known.text == fingerprint)
    })
}

/// The known script with this digest, if its text is in the table or a client has sent it.
pub fn by_digest(digest: &[u8]) -> Option<&'static Known> {
    let digest = std::str::from_utf8(digest).ok()?.to_ascii_lowercase();
    BY_DIGEST.read().expect("nothing panics under this lock").get(&digest).copied()
}

/// Makes a known script available by the digest of `text`, which may be formatted differently. Returns the digest.
pub fn remember(text: &[u8], known: &'static Known) -> String {
    let digest = digest(text);
    tracing::debug!(digest, of = known.of, "a known script");
    let mut by_digest = BY_DIGEST.write().expect("nothing panics under this lock");
    if by_digest.len() < REMEMBERED_MAX {
        by_digest.insert(digest.clone(), known);
    }
    digest
}

pub fn digest(text: &[u8]) -> String {
    Sha1::from(text).digest().to_string()
}

/// The normal form of a text, for comparisons: without comments, redundant spaces and semicolons, with strings in single quotes
/// and command names in lower case. `None` if it has syntax that this function does not parse; no known script has any.
fn normal(text: &str) -> Option<String> {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let mut out = String::with_capacity(text.len());
    let mut rest = text.trim_ascii_start();
    while let Some(first) = rest.chars().next() {
        let len = match first {
            '-' if rest.starts_with("--[[") => rest.find("]]")? + 2,
            '-' if rest.starts_with("--[=") => return None,
            '-' if rest.starts_with("--") => rest.find('\n').unwrap_or(rest.len()),
            '[' if rest.starts_with("[[") || rest.starts_with("[=") => return None,
            '\'' | '"' => {
                let string = &rest[1..][..rest[1..].find(first)?];
                if string.contains(['\'', '"', '\\', '\n']) {
                    return None;
                }
                let is_command = out.ends_with("redis.call(") || out.ends_with("redis.pcall(");
                let string = if is_command { string.to_ascii_lowercase() } else { string.to_owned() };
                out.extend(["'", &string, "'"]);
                string.len() + 2
            }
            word if is_word(word) => {
                // Between statements a semicolon means the same as a space, unless the next one begins with a bracket.
                out.truncate(out.trim_end_matches(';').len());
                if out.ends_with(is_word) {
                    out.push(' ');
                }
                let len = rest.find(|c| !is_word(c)).unwrap_or(rest.len());
                out.push_str(&rest[..len]);
                len
            }
            symbol => {
                out.push(symbol);
                symbol.len_utf8()
            }
        };
        rest = rest[len..].trim_ascii_start();
    }
    out.truncate(out.trim_end_matches(';').len());
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn white_space_comments_and_quotes_do_not_matter() {
        let text = "-- a lock\nif  redis.call( 'get', KEYS[1] ) ==\n  ARGV[1] then -- ours\n  return redis.call('del',KEYS[1]);\nelse\n  return 0\nend\n";
        let known = by_text(text.as_bytes()).unwrap();
        assert!(known.of.contains("documentation of SET"), "{}", known.of);
        assert!(by_text(b"return 1").is_none());
        assert!(by_text(b"if redis.call('get',KEYS[1]) == ARGV[1] then return redis.call('del',KEYS[2]) else return 0 end").is_none());
    }

    #[test]
    fn what_may_mean_something_else_is_another_script() {
        let spelling = |text: &str| normal(text).unwrap();
        for (text, same) in [
            ("redis.call('GET', k)", "redis.call(\"get\",k);"),
            ("a = 1; return a;", "--[[ a\ncomment ]] a=1\nreturn a -- 1"),
        ] {
            assert_eq!(spelling(text), spelling(same));
        }
        for (text, other) in [
            ("redis.call('get', 'Key')", "redis.call('get', 'key')"),
            ("redis.call('get', 'a  b')", "redis.call('get', 'a b')"),
            ("redis.call('get', 'a;')", "redis.call('get', 'a')"),
            ("redis.call('get', 'a--b')", "redis.call('get', 'a--c')"),
            ("redis.call('get', k)", "redis.pcall('get', k)"),
            ("KEYS[1]", "keys[1]"),
            ("local a b = 1", "local ab = 1"),
            ("a = f; (g)()", "a = f(g)()"),
        ] {
            assert_ne!(spelling(text), spelling(other), "{text}");
        }
        for text in ["'it\\'s'", "\"it's\"", "'open", "[[long]]", "--[=[ long ]] ]=]", "--[[ open"] {
            assert_eq!(normal(text), None, "{text}");
        }
    }

    #[test]
    fn every_row_is_another_script() {
        assert_eq!(BY_TEXT.len(), KNOWN.len());
    }

    #[test]
    fn a_spelling_that_was_sent_is_found_by_its_digest() {
        let text = b"return redis.call('exists', KEYS[1]) < 1 and redis.call('setex', KEYS[1], ARGV[2], ARGV[1]) -- once";
        assert!(by_digest(digest(text).as_bytes()).is_none());
        let known = by_text(text).unwrap();
        let digest = remember(text, known);
        assert!(std::ptr::eq(by_digest(digest.to_uppercase().as_bytes()).unwrap(), known));
    }
}
