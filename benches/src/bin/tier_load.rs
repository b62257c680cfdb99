//! The load of `benches/tier.py`: the same requests in the protocols of Redis and memcached, on incompressible values of 4 KiB.
//!
//! ```text
//! tier_load redis|memcached PORT fill|put|get KEYS ZIPF CONNECTIONS PIPELINE REQUESTS
//! ```
//!
//! Prints the requests per second, the misses, and the median and the 99th percentile of a round trip in microseconds. It checks
//! that each value belongs to its key.

use std::{
    collections::VecDeque,
    error::Error,
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    thread,
    time::{Duration, Instant},
};

const VALUE_LEN: usize = 4096;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

struct Load {
    is_redis: bool,
    port: u16,
    kind: String,
    keys: u64,
    /// The Zipf exponent; 0 for a uniform distribution.
    zipf: f64,
    connections: u64,
    pipeline: u64,
    requests: u64,
}

/// The output function of SplitMix64.
fn mix(number: u64) -> u64 {
    let z = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let z = (z ^ z >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ z >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ z >> 31
}

fn word_of(key: u64, at: usize) -> [u8; 8] {
    mix(key << 16 | at as u64).to_le_bytes()
}

impl Load {
    fn key(&self, request: u64) -> u64 {
        let (uniform, rest) =
            (mix(request | u64::from(std::process::id()) << 40) as f64 / u64::MAX as f64, 1.0 - self.zipf);
        let drawn = (uniform * ((self.keys as f64 + 1.0).powf(rest) - 1.0) + 1.0).powf(1.0 / rest);
        if self.kind == "fill" { request } else { (drawn as u64).clamp(1, self.keys) - 1 }
    }

    fn encode(&self, key: u64, out: &mut Vec<u8>) -> Result<()> {
        match (self.is_redis, self.kind == "get") {
            (true, true) => return Ok(write!(out, "*2\r\n$3\r\nGET\r\n$12\r\nkey:{key:08}\r\n")?),
            (false, true) => return Ok(write!(out, "mg key:{key:08} v\r\n")?),
            (true, false) => write!(out, "*3\r\n$3\r\nSET\r\n$12\r\nkey:{key:08}\r\n${VALUE_LEN}\r\n")?,
            (false, false) => write!(out, "ms key:{key:08} {VALUE_LEN}\r\n")?,
        }
        (0..VALUE_LEN / 8).for_each(|at| out.extend(word_of(key, at)));
        Ok(out.write_all(b"\r\n")?)
    }

    /// The misses and the round trips of one connection.
    #[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
    fn run(&self, connection: u64) -> Result<(u64, Vec<Duration>)> {
        let socket = TcpStream::connect(("127.0.0.1", self.port))?;
        socket.set_nodelay(true)?;
        let (mut replies, mut value) = (BufReader::with_capacity(1 << 17, &socket), [0; VALUE_LEN + 2]);
        let (mut out, mut line, mut misses, mut times) = (Vec::new(), String::new(), 0, Vec::new());
        for first in
            (connection * self.pipeline..self.requests).step_by((self.connections * self.pipeline) as usize)
        {
            let keys: Vec<_> =
                (first..self.requests.min(first + self.pipeline)).map(|request| self.key(request)).collect();
            out.clear();
            keys.iter().try_for_each(|key| self.encode(*key, &mut out))?;
            let begun = Instant::now();
            (&socket).write_all(&out)?;
            let mut keys = VecDeque::from(keys);
            while let Some(key) = keys.pop_front() {
                line.clear();
                replies.read_line(&mut line)?;
                match line.trim_end() {
                    "+OK" | "HD" => {}
                    "$-1" | "EN" => misses += 1,
                    "$4096" | "VA 4096" => {
                        replies.read_exact(&mut value)?;
                        assert!(value.starts_with(&word_of(key, 0)), "key {key} has another value");
                    }
                    // memcached has not spilled enough yet.
                    "SERVER_ERROR out of memory storing object" if begun.elapsed().as_secs() < 30 => {
                        thread::sleep(Duration::from_millis(1));
                        out.clear();
                        self.encode(key, &mut out)?;
                        (&socket).write_all(&out)?;
                        keys.push_back(key);
                    }
                    other => return Err(other.into()),
                }
            }
            times.push(begun.elapsed());
        }
        Ok((misses, times))
    }
}

#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
fn main() -> Result<()> {
    let [_, protocol, port, kind, keys, zipf, connections, pipeline, requests] =
        &Vec::from_iter(std::env::args())[..]
    else {
        return Err("benches/tier.py runs this program".into());
    };
    let load = &Load {
        is_redis: protocol == "redis",
        port: port.parse()?,
        kind: kind.clone(),
        keys: keys.parse()?,
        zipf: zipf.parse()?,
        connections: connections.parse()?,
        pipeline: pipeline.parse()?,
        requests: requests.parse()?,
    };
    let begun = Instant::now();
    let (misses, times): (Vec<u64>, Vec<_>) = thread::scope(|scope| {
        let threads: Vec<_> =
            (0..load.connections).map(|number| scope.spawn(move || load.run(number))).collect();
        threads.into_iter().map(|thread| thread.join().expect("all values are right")).collect::<Result<_>>()
    })?;
    let (rate, mut times) = (load.requests as f64 / begun.elapsed().as_secs_f64(), times.concat());
    times.sort_unstable();
    let [p50, p99] = [50, 99].map(|percent| times[times.len() * percent / 100].as_micros());
    println!("{rate:.0} {} {p50} {p99}", misses.iter().sum::<u64>());
    Ok(())
}
