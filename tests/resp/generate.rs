//! Random commands from a seed and a table of forms.
//!
//! A rule is `name: form | form`, and continues in indented lines. A form is drawn with equal chances. Its words:
//!
//! | word | stands for |
//! |---|---|
//! | `$name`, `$name?`, `$name*3` | a form of that rule: once, half of the time, three times |
//! | `m<8>` | `m0` to `m7` |
//! | `x{500}` | 500 times the byte before the braces |
//! | `\x20`, `''` | a byte; the empty word |

use std::collections::HashMap;

use emberkeep_storage::internal::random::Random;

/// The words of a command.
pub type Words = Vec<Vec<u8>>;

pub struct Generator {
    random: Random,
    rules: HashMap<String, Vec<String>>,
}

impl Generator {
    pub fn new(table: &str, seed: u64) -> Generator {
        let mut rules: HashMap<String, Vec<String>> = HashMap::new();
        let mut name = "";
        for mut line in table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            if !line.starts_with(' ') {
                (name, line) = line.split_once(':').expect("a rule begins with its name");
                assert!(!rules.contains_key(name), "two rules are named {name}");
            }
            rules.entry(name.to_owned()).or_default().extend(line.split('|').map(str::to_owned));
        }
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&seed.to_le_bytes());
        Generator { random: Random::from_seed(bytes), rules }
    }

    /// Draws a form of this rule.
    pub fn command(&mut self, rule: &str) -> Words {
        let count = self.rules.get(rule).unwrap_or_else(|| panic!("no rule is named {rule}")).len();
        let drawn = if count == 1 { 0 } else { self.below(count) };
        let form = self.rules[rule][drawn].clone();
        form.split_whitespace().flat_map(|word| self.expand(word)).collect()
    }

    /// Draws a form of this rule, but a few commands are truncated, have extra words, or are in lower case.
    pub fn careless_command(&mut self, rule: &str) -> Words {
        let mut args = self.command(rule);
        match self.below(40) {
            0 => args.truncate(1 + self.below(args.len())),
            1 => args.push(b"more".to_vec()),
            _ => {}
        }
        if self.below(8) == 0 {
            args[0].make_ascii_lowercase();
        }
        args
    }

    pub fn below(&mut self, end: usize) -> usize {
        (self.random.next_u64() % end as u64) as usize
    }

    fn expand(&mut self, word: &str) -> Words {
        let Some(rule) = word.strip_prefix('$') else { return vec![self.literal(word)] };
        let (rule, times) = match (rule.strip_suffix('?'), rule.split_once('*')) {
            (Some(rule), _) => (rule, self.below(2)),
            (_, Some((rule, times))) => (rule, times.parse().expect("a number of times")),
            _ => (rule, 1),
        };
        (0..times).flat_map(|_| self.command(rule)).collect()
    }

    fn literal(&mut self, word: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut rest = if word == "''" { "" } else { word };
        while let Some((first, after)) = rest.split_at_checked(1) {
            rest = after;
            match first {
                "<" => bytes.extend(self.below(number_until('>', &mut rest)).to_string().bytes()),
                "{" => {
                    let byte = bytes.pop().expect("a byte to repeat");
                    bytes.resize(bytes.len() + number_until('}', &mut rest), byte);
                }
                "\\" => {
                    bytes.push(u8::from_str_radix(&rest[1..3], 16).expect("two hexadecimal digits"));
                    rest = &rest[3..];
                }
                _ => bytes.extend(first.bytes()),
            }
        }
        bytes
    }
}

fn number_until(end: char, rest: &mut &str) -> usize {
    let (digits, after) = rest.split_once(end).expect("a closing bracket");
    *rest = after;
    digits.parse().expect("a number")
}
