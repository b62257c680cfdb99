//! A proxy that delays all bytes by the same time in each direction. Unlike a delay in the kernel, it needs no privileges.

use std::{
    io::{self, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

const READ_LEN: usize = 64 << 10;
const READS_IN_FLIGHT_MAX: usize = 1024;

pub(crate) fn serve(
    listener: &TcpListener,
    connect: impl Fn() -> io::Result<TcpStream>,
    delay: Duration,
) -> io::Result<()> {
    loop {
        let (client, _) = listener.accept()?;
        // The server may not run yet.
        let Ok(server) = connect() else { continue };
        client.set_nodelay(true)?;
        pass(client.try_clone()?, server.try_clone()?, delay);
        pass(server, client, delay);
    }
}

fn pass(mut from: TcpStream, mut to: TcpStream, delay: Duration) {
    let (sender, in_flight) = mpsc::sync_channel(READS_IN_FLIGHT_MAX);
    thread::spawn(move || {
        let mut buffer = vec![0; READ_LEN];
        while let Ok(len @ 1..) = from.read(&mut buffer)
            && sender.send((Instant::now() + delay, buffer[..len].to_vec())).is_ok()
        {}
    });
    thread::spawn(move || {
        for (due, bytes) in in_flight {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&bytes)?;
        }
        to.shutdown(Shutdown::Write)
    });
}
