//! A port: threads that serve, each with its own connections.
//!
//! The first thread also accepts connections and distributes them round-robin. A connection stays with its thread. So no
//! request moves between threads, and the shared state of a thread's connections needs no locks.
//!
//! A stop has two steps. [`Port::begin_stop`]: no new connections, and the running requests are the last ones.
//! [`Port::stop`]: waits for them up to a deadline, then cuts them.
//!
//! Not here: what a connection reads and writes ([`Protocol::serve`]).

use std::{
    fmt, io,
    net::{SocketAddr, TcpListener},
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use futures_util::future::LocalBoxFuture;
use tokio::{
    net::TcpStream,
    runtime::{Builder, Runtime},
    sync::{
        Barrier, OwnedSemaphorePermit, Semaphore,
        mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
        watch,
    },
    task::{JoinSet, LocalSet, spawn_local},
    time::{Instant, sleep, timeout_at},
};

use super::{
    listeners::{Accepted, Accepting, Listeners},
    stream::Stream,
    tls::Tls,
};

/// Scripts can nest calls and tables deeply. Only the pages that are used take memory.
const STACK_LEN: usize = 16 << 20;
/// The pause after a failed `accept`.
const ACCEPT_AGAIN: Duration = Duration::from_millis(100);

/// The interval between two checks whether a thread has ended.
const STOP_POLL: Duration = Duration::from_millis(2);
/// A thread that still runs this long after the drain deadline is busy with one request.
const STUCK_AFTER: Duration = Duration::from_millis(500);

/// The protocol of a port.
pub trait Protocol: Send + Sync + 'static {
    /// The shared state of the connections of one thread.
    type Thread: 'static;

    /// The reply to a client that does not use TLS on a port that has it.
    const WANTS_TLS: &'static [u8];

    /// Encrypts the connections; `None` if they are not encrypted.
    fn tls(&self) -> Option<&Tls> {
        None
    }

    /// Prepares a thread, in that thread.
    fn begin_thread(self: Arc<Self>) -> Self::Thread;

    /// Serves a connection until the client or the server ends it. After [`Stop::begun`] the running request is the last one.
    fn serve(
        thread: Rc<Self::Thread>,
        stream: Stream,
        client: SocketAddr,
        stop: Stop,
    ) -> impl Future<Output = ()> + 'static;

    /// A background task of each thread. If it ends before the port stops, the thread panics.
    fn background(_thread: Rc<Self::Thread>) -> impl Future<Output = ()> + 'static {
        std::future::pending()
    }

    /// Runs the thread. An implementation can react to a panic here.
    fn run_thread(&self, run: impl FnOnce()) {
        run();
    }
}

/// The limits of a port.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Threads that serve, at least 1.
    pub threads: usize,
    /// Connections at a time. Further ones wait in the accept queue of the system.
    pub connections_max: usize,
    /// How long running requests may take after a stop has begun.
    pub drain_deadline: Duration,
}

/// Tells a connection that the port stops.
#[derive(Clone, Debug)]
pub struct Stop(watch::Receiver<bool>);

impl Stop {
    /// Waits until the port begins to stop. Returns at once if it already has.
    pub async fn begun(&mut self) {
        // An error means that the port no longer exists.
        self.0.wait_for(|stops| *stops).await.ok();
    }

    pub(crate) fn has_begun(&self) -> bool {
        *self.0.borrow() || self.0.has_changed().is_err()
    }
}

/// A port that serves until [`Port::stop`]. Dropping it stops it without waiting.
#[derive(Debug)]
pub struct Port {
    address: SocketAddr,
    stop: watch::Sender<bool>,
    threads: Vec<thread::JoinHandle<Runtime>>,
    drain_deadline: Duration,
}

/// A connection on its way to its thread.
enum Dealt<P: Protocol> {
    Accepted(Accepted, OwnedSemaphorePermit),
    Spawned(Serve<P::Thread>),
}

type Serve<T> = Box<dyn FnOnce(Rc<T>, Stop) -> LocalBoxFuture<'static, ()> + Send>;

/// Distributes connections to the threads of a port, round-robin.
pub(crate) struct Spawner<P: Protocol> {
    threads: Vec<UnboundedSender<Dealt<P>>>,
    next: AtomicUsize,
}

impl<P: Protocol> Spawner<P> {
    /// Serves a connection that another port has accepted. A stop waits for it too. The protocol must limit the number of these.
    pub(crate) fn spawn<F: Future<Output = ()> + 'static>(
        &self,
        serve: impl FnOnce(Rc<P::Thread>, Stop) -> F + Send + 'static,
    ) {
        self.send(Dealt::Spawned(Box::new(|thread, stop| Box::pin(serve(thread, stop)))));
    }

    /// Calls `wake` in each thread when the port begins to stop. [`Stop::begun`] takes a lock at each poll, which is too slow for
    /// each request.
    pub(crate) fn on_stop(&self, wake: fn(&P::Thread)) {
        for sender in &self.threads {
            drop(sender.send(Dealt::Spawned(Box::new(move |thread: Rc<P::Thread>, mut stop: Stop| {
                Box::pin(async move {
                    stop.begun().await;
                    wake(&thread);
                })
            }))));
        }
    }

    fn send(&self, dealt: Dealt<P>) {
        // Sending fails only if that thread has ended.
        drop(self.threads[self.next.fetch_add(1, Ordering::Relaxed) % self.threads.len()].send(dealt));
    }
}

impl Port {
    /// Serves connections of `listener`. The threads are called `name` and a number.
    ///
    /// # Errors
    /// If the system refuses a thread or the listener.
    pub fn serve<P: Protocol>(
        name: &str,
        listener: TcpListener,
        protocol: &Arc<P>,
        limits: Limits,
    ) -> io::Result<Port> {
        Port::serve_on(name, listener.into(), protocol, limits)
    }

    /// As [`serve`](Self::serve), on several sockets.
    pub(crate) fn serve_on<P: Protocol>(
        name: &str,
        listener: Listeners,
        protocol: &Arc<P>,
        limits: Limits,
    ) -> io::Result<Port> {
        Ok(Port::serve_spawning(name, listener, protocol, limits)?.0)
    }

    /// As [`serve_on`](Self::serve_on), and also takes connections from other ports.
    pub(crate) fn serve_spawning<P: Protocol>(
        name: &str,
        listener: Listeners,
        protocol: &Arc<P>,
        limits: Limits,
    ) -> io::Result<(Port, Arc<Spawner<P>>)> {
        let (stop, stopping) = watch::channel(false);
        let drain_deadline = limits.drain_deadline;
        let mut port = Port { address: listener.local_addr()?, stop, threads: Vec::new(), drain_deadline };
        let (threads, dealt): (Vec<_>, Vec<_>) = (0..limits.threads).map(|_| unbounded_channel()).unzip();
        let all_drained = Arc::new(Barrier::new(limits.threads));
        let spawner = Arc::new(Spawner { threads, next: AtomicUsize::new(0) });
        let mut accept = Some((listener, spawner.clone()));
        for (n, dealt) in dealt.into_iter().enumerate() {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let (accept, stop) = (accept.take(), Stop(stopping.clone()));
            let all_drained = all_drained.clone();
            let thread = Thread { protocol: protocol.clone(), dealt, stop, limits, all_drained };
            let run = move || {
                let protocol = thread.protocol.clone();
                protocol.run_thread(|| LocalSet::new().block_on(&runtime, thread.run(accept)));
                runtime
            };
            port.threads
                .push(thread::Builder::new().name(format!("{name}-{n}")).stack_size(STACK_LEN).spawn(run)?);
        }
        Ok((port, spawner))
    }

    /// The address that it listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops accepting connections. Each existing one ends after its running request.
    pub fn begin_stop(&self) {
        self.stop.send_replace(true);
    }

    /// Stops the port. Blocks until all connections are closed, at most for the drain deadline. Returns the jobs that outlive
    /// their connections, such as a snapshot.
    pub fn stop(self) -> Jobs {
        self.begin_stop();
        let mut jobs = Jobs(Vec::new());
        let deadline = Instant::now() + self.drain_deadline + STUCK_AFTER;
        for thread in self.threads {
            while !thread.is_finished() && Instant::now() < deadline {
                thread::sleep(STOP_POLL);
            }
            if !thread.is_finished() {
                // One command may take minutes, and the log must be closed in time.
                tracing::warn!(
                    "a request still runs in a thread of the port {}, it is abandoned",
                    self.address
                );
                continue;
            }
            match thread.join() {
                Ok(runtime) => jobs.0.push(runtime),
                Err(_) => tracing::error!("a thread of the port {} has panicked", self.address),
            }
        }
        jobs
    }
}

/// Jobs of a port that has stopped. If this is dropped, they run until the process ends.
pub struct Jobs(Vec<Runtime>);

impl Jobs {
    /// Waits for all of them, at most for `within` in total.
    pub fn wait(mut self, within: Duration) {
        let deadline = Instant::now() + within;
        let left = || deadline.saturating_duration_since(Instant::now());
        self.0.drain(..).for_each(|runtime| runtime.shutdown_timeout(left()));
    }
}

impl Drop for Jobs {
    fn drop(&mut self) {
        self.0.drain(..).for_each(Runtime::shutdown_background);
    }
}

impl fmt::Debug for Jobs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Jobs")
    }
}

/// One of the threads.
struct Thread<P: Protocol> {
    protocol: Arc<P>,
    dealt: UnboundedReceiver<Dealt<P>>,
    stop: Stop,
    limits: Limits,
    /// All threads wait here when their connections are closed.
    all_drained: Arc<Barrier>,
}

impl<P: Protocol> Thread<P> {
    /// Serves until the port stops; the first thread accepts too.
    async fn run(self, accept: Option<(Listeners, Arc<Spawner<P>>)>) {
        let Thread { protocol, mut dealt, stop, limits, all_drained } = self;
        let shared = Rc::new(protocol.clone().begin_thread());
        let mut background = spawn_local(P::background(shared.clone()));
        if let Some((listener, spawner)) = accept {
            let (mut stop, room) = (stop.clone(), Arc::new(Semaphore::new(limits.connections_max)));
            spawn_local(async move {
                tokio::select! {
                    biased;
                    () = stop.begun() => {}
                    () = deal(listener, &spawner, &room) => {}
                }
            });
        }
        let mut connections = JoinSet::new();
        let mut stopping = stop.clone();
        loop {
            tokio::select! {
                biased;
                () = stopping.begun() => break,
                // Removes ended connections from the set.
                Some(_) = connections.join_next() => {}
                next = dealt.recv() => {
                    let (Accepted { stream, client, is_plain }, permit) = match next {
                        Some(Dealt::Accepted(accepted, permit)) => (accepted, permit),
                        Some(Dealt::Spawned(serve)) => {
                            connections.spawn_local(serve(shared.clone(), stop.clone()));
                            continue;
                        }
                        None => break,
                    };
                    let (protocol, shared, stop) = (protocol.clone(), shared.clone(), stop.clone());
                    connections.spawn_local(async move {
                        match open(&*protocol, stream, is_plain).await {
                            Ok(stream) => P::serve(shared, stream, client, stop).await,
                            Err(error) => tracing::debug!(%client, %error, "a connection was not served"),
                        }
                        drop(permit);
                    });
                }
                ended = &mut background => panic!("the background task of a port thread has ended: {ended:?}"),
            }
        }
        // Closes the connections that still arrive.
        drop(dealt);
        let deadline = Instant::now() + limits.drain_deadline;
        let drained = async { while connections.join_next().await.is_some() {} };
        if timeout_at(deadline, drained).await.is_err() {
            tracing::warn!(
                "requests still run after the drain deadline, they are cancelled, connections={}",
                connections.len()
            );
        }
        // Requests of other threads may still use connections to the primary that this runtime drives.
        timeout_at(deadline, all_drained.wait()).await.ok();
    }
}

/// Turns an accepted socket into a stream, encrypted if the port is.
async fn open<P: Protocol>(protocol: &P, socket: std::net::TcpStream, is_plain: bool) -> io::Result<Stream> {
    let socket = TcpStream::from_std(socket)?;
    match protocol.tls().filter(|_| !is_plain) {
        Some(tls) => tls.accept(socket, P::WANTS_TLS).await,
        None => Ok(Stream::Plain(socket)),
    }
}

/// Accepts connections and distributes them, for as long as it is polled.
async fn deal<P: Protocol>(listener: Listeners, spawner: &Spawner<P>, room: &Arc<Semaphore>) {
    let mut listener = match listener.start().await {
        Ok(listener) => listener,
        Err(error) => return tracing::error!("cannot accept connections: {error}"),
    };
    loop {
        // The permit first: connections beyond the limit wait in the accept queue of the system.
        let permit = room.clone().acquire_owned().await.expect("the semaphore is never closed");
        spawner.send(Dealt::Accepted(accept(&mut listener).await, permit));
    }
}

/// The next connection. Retries after errors: a lack of file descriptors ends when other connections close.
async fn accept(listener: &mut Accepting) -> Accepted {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            // The client closed the connection before it was accepted.
            Err(e)
                if matches!(e.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset) => {}
            Err(error) => {
                tracing::warn!("cannot accept a connection: {error}");
                sleep(ACCEPT_AGAIN).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::Read,
        sync::{Mutex, mpsc},
    };

    use super::*;

    /// Each connection sends a word and then blocks its thread until the test releases it.
    struct Busy {
        begun: mpsc::Sender<()>,
        ends: Mutex<mpsc::Receiver<()>>,
    }

    impl Protocol for Busy {
        type Thread = Arc<Busy>;
        const WANTS_TLS: &'static [u8] = b"";

        fn begin_thread(self: Arc<Self>) -> Arc<Busy> {
            self
        }

        async fn serve(busy: Rc<Arc<Busy>>, stream: Stream, _: SocketAddr, _: Stop) {
            stream.socket().writable().await.unwrap();
            stream.socket().try_write(b"hi").unwrap();
            busy.begun.send(()).unwrap();
            busy.ends.lock().unwrap().recv().ok();
        }
    }

    fn port(drain_deadline: Duration) -> (Port, mpsc::Receiver<()>, mpsc::Sender<()>) {
        let ((begun, is_begun), (end, ends)) = (mpsc::channel(), mpsc::channel());
        let limits = Limits { threads: 1, connections_max: 1, drain_deadline };
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let busy = Arc::new(Busy { begun, ends: Mutex::new(ends) });
        (Port::serve("test", listener, &busy, limits).unwrap(), is_begun, end)
    }

    /// One long command of a client held up the stop of a server for minutes.
    #[test]
    fn a_stop_does_not_wait_for_a_thread_that_never_comes_back() {
        let (port, is_begun, end) = port(Duration::ZERO);
        let _client = std::net::TcpStream::connect(port.address()).unwrap();
        is_begun.recv().unwrap();
        // The thread is still busy when this returns.
        drop(port.stop());
        end.send(()).unwrap();
    }

    #[test]
    fn a_connection_beyond_the_limit_is_served_when_another_has_ended() {
        let (port, is_begun, end) = port(Duration::from_secs(10));
        let mut clients = [(); 2].map(|()| std::net::TcpStream::connect(port.address()).unwrap());
        for client in &mut clients {
            is_begun.recv().unwrap();
            let mut word = [0; 2];
            client.read_exact(&mut word).unwrap();
            assert_eq!(&word, b"hi");
            end.send(()).unwrap();
        }
        drop(port.stop());
    }
}
