//! A model of the commands, built on the collections of the standard library.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::support::wire::Value;

/// The commands that [`Model::apply`] knows. Each type has its own keys, until a rename mixes them.
pub const FORMS: &str = "
any: $string | $string | $list | $list | $hash | $set | $zset | $key
key: EXPIRE $a $seconds | PERSIST $a | PTTL $a | RENAME $a $a | COPY $a $a REPLACE | DEL $a | DEL $a
  RENAME $k $k | RENAME $l $l | RENAME $h $h | RENAME $s $s | RENAME $z $z
string: GET $k | SET $k $v | SET $k $v EX $seconds | SET $k $v NX | INCR $k | APPEND $k $v | GETDEL $k
  MSET $k $v pair $v | MGET $k pair | SETRANGE $k <6000> $v
list: RPUSH $l $e | LPUSH $l $e*3 | RPUSH $l $e*150 | LPOP $l 1 | RPOP $l 1 | LPOP $l <150> | LSET $l <5> $e
  LMOVE $l $l $end $end | LMOVE $l $l $end $end | LREM $l 0 $e | LTRIM $l <3> <200>
hash: HSET $h $field | HSET $h $field*200 | HDEL $h $e*3 | HDEL $h $e*400 | HINCRBY $h n<3> <9> | HGET $h $e
  HEXPIRE $h $seconds FIELDS 40 $e*40 | HLEN $h
set: SADD $s $e | SADD $s $e*250 | SREM $s $e*400 | SPOP $s | SMOVE $s $s $e | SUNIONSTORE $s $s $s
zset: ZADD $z $scored | ZADD $z $scored*250 | ZINCRBY $z $scored | ZREM $z $e*400 | ZPOPMIN $z <9>
k: key-<8>
l: list-<3>
h: hash-<2>
s: set-<2>
z: zset-<2>
a: $k | $k | $l | $h | $s | $z
v: <1000> | <1000> | a<9> | b{40} | <9>c{300}
e: e<8> | e<300> | e<300> | e<300> | e<300> | e<300> | e<300> | <9>x{140}
field: $e <1000>
scored: <50> $e
end: LEFT | RIGHT
seconds: 1<9> | 1<999> | 7<999>
";

const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";

#[derive(Clone, Debug)]
pub enum Data {
    Text(String),
    List(VecDeque<String>),
    /// The value and the deadline of each field.
    Hash(BTreeMap<String, (String, Option<u64>)>),
    Set(BTreeSet<String>),
    Sorted(BTreeMap<String, i64>),
}

#[derive(Clone, Debug)]
pub struct Held {
    pub data: Data,
    pub deadline: Option<u64>,
}

#[derive(Default)]
pub struct Model {
    pub keys: BTreeMap<String, Held>,
    /// Milliseconds of Unix time.
    now: u64,
}

/// A reply, or the text of an error.
type Reply = Result<Value, &'static str>;

/// The collection of this type at a key. The collection is created empty, and removed after the command if it still is.
macro_rules! open {
    ($model:expr, $key:expr, $type:ident) => {{
        let empty = Held { data: Data::$type(Default::default()), deadline: None };
        match &mut $model.keys.entry($key.to_string()).or_insert(empty).data {
            Data::$type(collection) => collection,
            _ => return Err(WRONG_TYPE),
        }
    }};
}

impl Model {
    /// Sets the time, and removes what has expired or is empty.
    pub fn advance(&mut self, now: u64) {
        self.now = now;
        let lives = |deadline: Option<u64>| deadline.is_none_or(|deadline| deadline > now);
        self.keys.retain(|_, held| {
            let is_empty = match &mut held.data {
                Data::Text(_) => false,
                Data::List(list) => list.is_empty(),
                Data::Hash(hash) => {
                    hash.retain(|_, (_, deadline)| lives(*deadline));
                    hash.is_empty()
                }
                Data::Set(set) => set.is_empty(),
                Data::Sorted(scores) => scores.is_empty(),
            };
            !is_empty && lives(held.deadline)
        });
    }

    /// Runs a command and returns the expected reply. `got` is the server's, which names its random choice.
    pub fn apply(&mut self, args: &[Vec<u8>], got: &Value) -> Value {
        let args: Vec<&str> = args.iter().map(|word| str::from_utf8(word).unwrap()).collect();
        let reply = match args[0] {
            "EXPIRE" | "PERSIST" | "PTTL" | "RENAME" | "COPY" | "DEL" => self.on_key(&args),
            "SADD" | "SREM" | "SPOP" | "SMOVE" | "SUNIONSTORE" => self.on_set(&args, got),
            name if name.starts_with(['L', 'R']) => self.on_list(&args),
            name if name.starts_with('H') => self.on_hash(&args),
            name if name.starts_with('Z') => self.on_sorted_set(&args),
            _ => self.on_string(&args),
        };
        self.advance(self.now);
        reply.unwrap_or_else(|text| Value::Error(text.to_owned()))
    }

    fn after(&self, seconds: &str) -> Option<u64> {
        Some(self.now + 1000 * seconds.parse::<u64>().unwrap())
    }

    fn on_key(&mut self, args: &[&str]) -> Reply {
        let held = self.keys.get(args[1]).cloned();
        Ok(match (args, held) {
            (["RENAME", ..], None) => return Err("ERR no such key"),
            (["COPY", from, to, _], _) if from == to => {
                return Err("ERR source and destination objects are the same");
            }
            (["PTTL", _], None) => Value::Int(-2),
            (_, None) => int(0),
            (["PTTL", _], Some(held)) => Value::Int(held.deadline.map_or(-1, |at| (at - self.now) as i64)),
            (["EXPIRE", key, seconds], Some(held)) => {
                self.keys.insert(key.to_string(), Held { deadline: self.after(seconds), ..held });
                int(1)
            }
            (["PERSIST", key], Some(Held { data, deadline })) => {
                self.keys.insert(key.to_string(), Held { data, deadline: None });
                int(deadline.is_some().into())
            }
            (["RENAME", from, to], Some(held)) => {
                self.keys.remove(*from);
                self.keys.insert(to.to_string(), held);
                ok()
            }
            (["COPY", _, to, _], Some(held)) => {
                self.keys.insert(to.to_string(), held);
                int(1)
            }
            (["DEL", key], _) => int(self.keys.remove(*key).is_some().into()),
            _ => unreachable!("{args:?}"),
        })
    }

    fn text(&self, key: &str) -> Result<Option<String>, &'static str> {
        match self.keys.get(key).map(|held| &held.data) {
            None => Ok(None),
            Some(Data::Text(text)) => Ok(Some(text.clone())),
            Some(_) => Err(WRONG_TYPE),
        }
    }

    fn put(&mut self, key: &str, text: &str, deadline: Option<u64>) -> Value {
        self.keys.insert(key.to_owned(), Held { data: Data::Text(text.to_owned()), deadline });
        ok()
    }

    fn on_string(&mut self, args: &[&str]) -> Reply {
        let (key, old) = (args[1], self.text(args[1]));
        let deadline = self.keys.get(key).and_then(|held| held.deadline);
        Ok(match *args {
            ["GET", _] => maybe(old?),
            ["GETDEL", _] => {
                let old = old?;
                self.keys.remove(key);
                maybe(old)
            }
            ["MGET", a, b] => Value::Array([a, b].map(|key| maybe(self.text(key).unwrap_or(None))).to_vec()),
            ["SET", _, _, "NX"] if self.keys.contains_key(key) => Value::Nil,
            ["SET", _, value, "EX", seconds] => self.put(key, value, self.after(seconds)),
            ["SET", _, value, ..] => self.put(key, value, None),
            ["MSET", _, value, other, other_value] => {
                self.put(key, value, None);
                self.put(other, other_value, None)
            }
            ["INCR", _] => {
                let old = old?.unwrap_or("0".to_owned());
                let number = old.parse::<i64>().ok().filter(|number| number.to_string() == old);
                let number = number.ok_or("ERR value is not an integer or out of range")? + 1;
                self.put(key, &number.to_string(), deadline);
                Value::Int(number)
            }
            ["APPEND", _, value] | ["SETRANGE", _, _, value] => {
                let mut text = old?.unwrap_or_default();
                let at = if args[0] == "APPEND" { text.len() } else { args[2].parse().unwrap() };
                text += &"\0".repeat((at + value.len()).saturating_sub(text.len()));
                text.replace_range(at..at + value.len(), value);
                self.put(key, &text, deadline);
                int(text.len())
            }
            _ => unreachable!("{args:?}"),
        })
    }

    fn on_list(&mut self, args: &[&str]) -> Reply {
        let list = open!(self, args[1], List);
        let (len, number) = (list.len(), |at: usize| args[at].parse::<usize>().unwrap());
        let pop =
            |list: &mut VecDeque<String>, is_left| if is_left { list.pop_front() } else { list.pop_back() };
        let push = |list: &mut VecDeque<String>, is_left, element: String| {
            if is_left { list.push_front(element) } else { list.push_back(element) }
        };
        Ok(match *args {
            ["LPUSH" | "RPUSH", ..] => {
                args[2..].iter().for_each(|element| push(list, args[0] == "LPUSH", element.to_string()));
                int(list.len())
            }
            ["LPOP" | "RPOP", ..] if len == 0 => Value::NilArray,
            ["LPOP" | "RPOP", ..] => array((0..number(2)).filter_map(|_| pop(list, args[0] == "LPOP"))),
            ["LMOVE", ..] if len == 0 => Value::Nil,
            ["LMOVE", from, to, from_end, to_end] => {
                open!(self, to, List);
                let element = pop(open!(self, from, List), from_end == "LEFT").unwrap();
                push(open!(self, to, List), to_end == "LEFT", element.clone());
                maybe(Some(element))
            }
            ["LSET", ..] if len == 0 => return Err("ERR no such key"),
            ["LSET", _, _, element] => {
                *list.get_mut(number(2)).ok_or("ERR index out of range")? = element.to_owned();
                ok()
            }
            ["LREM", _, "0", element] => {
                list.retain(|other| other != element);
                int(len - list.len())
            }
            ["LTRIM", ..] => {
                list.truncate(number(3) + 1);
                list.drain(..number(2).min(list.len()));
                ok()
            }
            _ => unreachable!("{args:?}"),
        })
    }

    fn on_hash(&mut self, args: &[&str]) -> Reply {
        let deadline = if args[0] == "HEXPIRE" { self.after(args[2]) } else { None };
        let hash = open!(self, args[1], Hash);
        let len = hash.len();
        Ok(match *args {
            ["HSET", ..] => {
                hash.extend(args[2..].chunks(2).map(|pair| (pair[0].to_owned(), (pair[1].to_owned(), None))));
                int(hash.len() - len)
            }
            ["HDEL", ..] => int(args[2..].iter().filter_map(|field| hash.remove(*field)).count()),
            ["HGET", _, field] => maybe(hash.get(field).map(|(value, _)| value.clone())),
            ["HLEN", _] => int(len),
            ["HINCRBY", _, field, amount] => {
                let (value, _) = hash.entry(field.to_owned()).or_insert(("0".to_owned(), None));
                let sum = value.parse::<usize>().unwrap() + amount.parse::<usize>().unwrap();
                *value = sum.to_string();
                int(sum)
            }
            ["HEXPIRE", ..] => {
                let expire = |field: &&str| {
                    let Some((_, at)) = hash.get_mut(*field) else { return Value::Int(-2) };
                    *at = deadline;
                    int(1)
                };
                Value::Array(args[5..].iter().map(expire).collect())
            }
            _ => unreachable!("{args:?}"),
        })
    }

    fn on_set(&mut self, args: &[&str], got: &Value) -> Reply {
        if let ["SUNIONSTORE", to, first, second] = *args {
            let mut union = open!(self, first, Set).clone();
            union.extend(open!(self, second, Set).clone());
            let len = union.len();
            self.keys.insert(to.to_owned(), Held { data: Data::Set(union), deadline: None });
            return Ok(int(len));
        }
        let set = open!(self, args[1], Set);
        Ok(match *args {
            ["SADD", ..] => int(args[2..].iter().filter(|member| set.insert(member.to_string())).count()),
            ["SREM", ..] => int(args[2..].iter().filter(|member| set.remove(**member)).count()),
            ["SPOP", _] => {
                let chosen = set.iter().find(|member| maybe(Some(member.to_string())) == *got);
                maybe(chosen.or(set.first()).cloned().and_then(|member| set.take(&member)))
            }
            ["SMOVE", ..] if set.is_empty() => int(0),
            ["SMOVE", from, to, member] => {
                open!(self, to, Set);
                let Some(member) = open!(self, from, Set).take(member) else { return Ok(int(0)) };
                open!(self, to, Set).insert(member);
                int(1)
            }
            _ => unreachable!("{args:?}"),
        })
    }

    fn on_sorted_set(&mut self, args: &[&str]) -> Reply {
        let scores = open!(self, args[1], Sorted);
        let len = scores.len();
        Ok(match *args {
            ["ZADD", ..] => {
                scores.extend(args[2..].chunks(2).map(|pair| (pair[1].to_owned(), pair[0].parse().unwrap())));
                int(scores.len() - len)
            }
            ["ZINCRBY", _, amount, member] => {
                let score = scores.entry(member.to_owned()).or_default();
                *score += amount.parse::<i64>().unwrap();
                maybe(Some(score.to_string()))
            }
            ["ZREM", ..] => int(args[2..].iter().filter_map(|member| scores.remove(*member)).count()),
            ["ZPOPMIN", _, count] => {
                let lowest: Vec<_> = ranked(scores).into_iter().take(count.parse().unwrap()).collect();
                scores.retain(|member, _| lowest.iter().all(|[popped, _]| popped != member));
                array(lowest.into_iter().flatten())
            }
            _ => unreachable!("{args:?}"),
        })
    }
}

/// Members and their scores, by rank.
pub fn ranked(scores: &BTreeMap<String, i64>) -> Vec<[String; 2]> {
    let ordered: BTreeSet<_> = scores.iter().map(|(member, score)| (score, member)).collect();
    ordered.into_iter().map(|(score, member)| [member.clone(), score.to_string()]).collect()
}

pub fn array(texts: impl IntoIterator<Item = String>) -> Value {
    Value::Array(texts.into_iter().map(|text| maybe(Some(text))).collect())
}

pub fn maybe(text: Option<String>) -> Value {
    text.map_or(Value::Nil, |text| Value::Bulk(text.into_bytes()))
}

fn int(number: usize) -> Value {
    Value::Int(number as i64)
}

fn ok() -> Value {
    Value::Simple("OK".to_owned())
}
