//! The functions of the C library with which `std` starts threads, blocks, and reads time and randomness.
//!
//! The linker prefers these definitions. In a thread that is not scheduled, each calls the original. Callers keep the contract of the
//! original, so their pointers are valid.

#![expect(unsafe_code, reason = "it replaces functions of the C library")]

use std::{
    ffi::{c_int, c_long, c_uint, c_void},
    mem, ptr,
    sync::{
        LazyLock,
        atomic::{AtomicPtr, AtomicU32, Ordering},
    },
    time::Duration,
};

use libc::{clockid_t, pthread_attr_t, pthread_key_t, pthread_t, timespec};

use crate::scheduler::{self, Scheduled, Wait, elapsed, if_scheduled};

/// Every clock shows this when a run begins: January 2027.
const EPOCH: Duration = Duration::from_secs(1_800_000_000);
/// A yield takes this long, or a thread that spins for a sleeping one would stop the time.
const YIELD: Duration = Duration::from_micros(50);
/// SIGPROF ends a run that loops after this many seconds of CPU time. SIGALRM ends a run that waits for something outside, when its
/// virtual time has stood still for this many real seconds. A run that only gets little of a busy core exceeds neither limit.
const SECONDS_MAX: c_uint = 600;

/// Calls the function of the C library.
macro_rules! original {
    ($name:ident($($argument:expr),*) as $type:ty) => {{
        // Not a `OnceLock`, which would itself call `syscall`.
        static FOUND: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());
        // SAFETY: the name ends with a zero, glibc has the function with this type, and the arguments are the caller's.
        unsafe {
            if FOUND.load(Ordering::Relaxed).is_null() {
                let name = concat!(stringify!($name), "\0");
                FOUND.store(libc::dlsym(libc::RTLD_NEXT, name.as_ptr().cast()), Ordering::Relaxed);
            }
            mem::transmute::<*mut c_void, $type>(FOUND.load(Ordering::Relaxed))($($argument),*)
        }
    }};
}

/// Limits the time of this process, and keeps it on one core. Context switches are then cheaper, and the code under test
/// counts the same cores on every machine.
pub(crate) fn confine_process() {
    // SAFETY: zeros are an empty set, and its size is passed with it.
    unsafe {
        let mut cores = mem::zeroed();
        libc::CPU_SET(libc::sched_getcpu() as usize, &mut cores);
        assert_eq!(libc::sched_setaffinity(0, size_of_val(&cores), &cores), 0);
        let mut limit: libc::itimerval = mem::zeroed();
        limit.it_value.tv_sec = SECONDS_MAX.into();
        assert_eq!(libc::setitimer(libc::ITIMER_PROF, &limit, ptr::null_mut()), 0);
    }
    restart_alarm();
}

/// Reports that the virtual time has advanced.
pub(crate) fn restart_alarm() {
    // SAFETY: the call takes no pointer.
    unsafe { libc::alarm(SECONDS_MAX) };
}

type Main = unsafe extern "C" fn(*mut c_void) -> *mut c_void;

/// The argument of [`run_scheduled`].
struct Spawned {
    own: Scheduled,
    label: Option<usize>,
    main: Main,
    argument: *mut c_void,
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_create(
    handle: *mut pthread_t,
    attributes: *const pthread_attr_t,
    main: Main,
    argument: *mut c_void,
) -> c_int {
    type Create = unsafe extern "C" fn(*mut pthread_t, *const pthread_attr_t, Main, *mut c_void) -> c_int;
    let create = |main, argument| original!(pthread_create(handle, attributes, main, argument) as Create);
    let scheduled = if_scheduled(|_| {
        let own = Scheduled::new();
        let spawned = Box::new(Spawned { own, label: scheduler::label(), main, argument });
        assert_eq!(create(run_scheduled as Main, Box::into_raw(spawned).cast()), 0, "cannot start a thread");
        // SAFETY: the original has written the handle.
        own.register(unsafe { *handle } as usize);
        0
    });
    scheduled.unwrap_or_else(|| create(main, argument))
}

unsafe extern "C" fn run_scheduled(spawned: *mut c_void) -> *mut c_void {
    extern "C" fn exit(_: *mut c_void) {
        scheduler::exit();
    }
    // The destructor of a key runs after those of `thread_local!`, which may still take locks and wake threads.
    static AT_EXIT: LazyLock<pthread_key_t> = LazyLock::new(|| {
        let mut key = 0;
        // SAFETY: the pointer is that of a local variable.
        assert_eq!(unsafe { libc::pthread_key_create(&mut key, Some(exit)) }, 0);
        key
    });
    // SAFETY: `pthread_create` has passed this box, with the function and the argument of its caller.
    unsafe {
        let Spawned { own, label, main, argument } = *Box::from_raw(spawned.cast());
        own.enter(label);
        libc::pthread_setspecific(*AT_EXIT, ptr::dangling());
        main(argument)
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_join(handle: pthread_t, result: *mut *mut c_void) -> c_int {
    if_scheduled(|own| own.join(handle as usize));
    original!(pthread_join(handle, result) as unsafe extern "C" fn(pthread_t, *mut *mut c_void) -> c_int)
}

/// The original is variadic. On 64-bit Linux, integers are passed to both kinds of function alike.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    a: usize,
    b: usize,
    c: usize,
    d: usize,
    e: usize,
    f: usize,
) -> c_long {
    // SAFETY: these are the arguments of a futex call.
    let simulate = |own| unsafe { futex(own, a as _, b as _, c as _, d as _) };
    match (number == libc::SYS_futex).then(|| if_scheduled(simulate)).flatten() {
        Some(Ok(result)) => result as c_long,
        Some(Err(code)) => {
            // SAFETY: each thread has its own errno.
            unsafe { *libc::__errno_location() = code };
            -1
        }
        None => original!(syscall(number, a, b, c, d, e, f) as unsafe extern "C" fn(c_long, ...) -> c_long),
    }
}

/// The wait beneath every lock, condition variable and channel.
unsafe fn futex(
    own: Scheduled,
    word: *const AtomicU32,
    operation: c_int,
    value: u32,
    timeout: *const timespec,
) -> Result<usize, c_int> {
    match operation & libc::FUTEX_CMD_MASK {
        libc::FUTEX_WAKE => Ok(own.wake(word as usize, value as usize)),
        command @ (libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET) => {
            // SAFETY: a wait has a valid word, and a valid timeout or none.
            let (current, timeout) = unsafe { ((*word).load(Ordering::SeqCst), timeout.as_ref()) };
            if current != value {
                return Err(libc::EAGAIN);
            }
            let deadline = timeout.map(|timeout| deadline(*timeout, command == libc::FUTEX_WAIT_BITSET));
            own.wait(Wait { key: Some(word as usize), deadline }).then_some(0).ok_or(libc::ETIMEDOUT)
        }
        other => panic!("this futex operation is not simulated, operation={other}"),
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    let Some(now) = if_scheduled(|own| EPOCH + own.read_clock()) else {
        return original!(
            clock_gettime(clock, time) as unsafe extern "C" fn(clockid_t, *mut timespec) -> c_int
        );
    };
    // SAFETY: the caller passes room for the result.
    unsafe { time.write(timespec { tv_sec: now.as_secs() as _, tv_nsec: now.subsec_nanos().into() }) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_nanosleep(
    clock: clockid_t,
    flags: c_int,
    time: *const timespec,
    left: *mut timespec,
) -> c_int {
    type Sleep = unsafe extern "C" fn(clockid_t, c_int, *const timespec, *mut timespec) -> c_int;
    // SAFETY: the caller passes a valid time.
    sleep_until(|| deadline(unsafe { *time }, flags & libc::TIMER_ABSTIME != 0))
        .unwrap_or_else(|| original!(clock_nanosleep(clock, flags, time, left) as Sleep))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nanosleep(time: *const timespec, left: *mut timespec) -> c_int {
    type Sleep = unsafe extern "C" fn(*const timespec, *mut timespec) -> c_int;
    // SAFETY: the caller passes a valid time.
    sleep_until(|| deadline(unsafe { *time }, false))
        .unwrap_or_else(|| original!(nanosleep(time, left) as Sleep))
}

#[unsafe(no_mangle)]
extern "C" fn sched_yield() -> c_int {
    sleep_until(|| elapsed() + YIELD).unwrap_or_else(|| original!(sched_yield() as extern "C" fn() -> c_int))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(bytes: *mut u8, len: usize, flags: c_uint) -> isize {
    // SAFETY: the caller passes room for `len` bytes.
    match if_scheduled(|own| (0..len).for_each(|at| unsafe { bytes.add(at).write(own.random_byte()) })) {
        Some(()) => len as isize,
        None => {
            original!(getrandom(bytes, len, flags) as unsafe extern "C" fn(*mut u8, usize, c_uint) -> isize)
        }
    }
}

/// Returns success, or `None` if this thread is not scheduled.
fn sleep_until(deadline: impl FnOnce() -> Duration) -> Option<c_int> {
    if_scheduled(|own| own.wait(Wait { key: None, deadline: Some(deadline()) })).map(|_| 0)
}

/// The virtual time at which a timeout ends.
fn deadline(time: timespec, is_absolute: bool) -> Duration {
    let time = Duration::new(time.tv_sec as u64, time.tv_nsec as u32);
    if is_absolute { time.saturating_sub(EPOCH) } else { elapsed().saturating_add(time) }
}
