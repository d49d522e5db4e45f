// Overrides the C library's sources of randomness in any program that includes this file with `#[path]`. A seeded
// thread (`sim::entropy::seed_thread`) uses its own generator; all other threads use the operating system.
//
// The standard library and getrandom 0.3 and 0.4 call `getrandom`. The two crates look it up by name, so build.rs
// exports it. getrandom 0.2, which ring, secp256k1 and rand 0.8 use, calls `syscall`.
#![allow(unsafe_code)]

use mux_chaos::sim::entropy;
use std::ffi::{CStr, c_char, c_int, c_long, c_uint, c_void};
use std::sync::atomic::{AtomicPtr, Ordering};

#[cfg(target_arch = "x86_64")]
const SYS_GETRANDOM: c_long = 318;
#[cfg(target_arch = "aarch64")]
const SYS_GETRANDOM: c_long = 278;

/// The glibc `dlsym` handle that finds the next definition of a symbol after this program's.
const RTLD_NEXT: *mut c_void = usize::MAX as *mut c_void;

type GetRandom = unsafe extern "C" fn(*mut c_void, usize, c_uint) -> isize;
type SysCall = unsafe extern "C" fn(c_long, ...) -> c_long;

unsafe extern "C" {
    fn dlsym(handle: *mut c_void, symbol: *const c_char) -> *mut c_void;
}

static GETRANDOM: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
static SYSCALL: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());

/// Looks up the C library's original function. This avoids the standard library's locks, which would call back into
/// these overrides.
fn real(cache: &AtomicPtr<c_void>, name: &CStr) -> *mut c_void {
    let known = cache.load(Ordering::Acquire);
    if !known.is_null() {
        return known;
    }
    // SAFETY: the handle is a constant and the name is NUL-terminated.
    let found = unsafe { dlsym(RTLD_NEXT, name.as_ptr()) };
    if found.is_null() {
        std::process::abort();
    }
    cache.store(found, Ordering::Release);
    found
}

/// Fills the caller's buffer from the thread's generator, if the thread has one.
///
/// # Safety
/// `buffer` must be valid for writes of `length` bytes, unless it is null or `length` is zero.
unsafe fn seeded(buffer: *mut c_void, length: usize) -> bool {
    if buffer.is_null() || length == 0 {
        return entropy::fill(&mut []);
    }
    // SAFETY: the buffer may be uninitialized, so it is zeroed before the slice is created.
    let bytes = unsafe {
        std::ptr::write_bytes(buffer.cast::<u8>(), 0, length);
        std::slice::from_raw_parts_mut(buffer.cast::<u8>(), length)
    };
    entropy::fill(bytes)
}

/// Overrides the C library's `getrandom`.
///
/// # Safety
/// `buffer` must be valid for writes of `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize {
    // SAFETY: the caller guarantees a valid buffer, and the function type matches the C header.
    unsafe {
        if seeded(buffer, length) {
            return isize::try_from(length).unwrap_or(isize::MAX);
        }
        let real = std::mem::transmute::<*mut c_void, GetRandom>(real(&GETRANDOM, c"getrandom"));
        real(buffer, length, flags)
    }
}

/// Overrides the C library's `getentropy`.
///
/// # Safety
/// `buffer` must be valid for writes of `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getentropy(buffer: *mut c_void, length: usize) -> c_int {
    // SAFETY: the caller guarantees a valid buffer.
    let got = unsafe { getrandom(buffer, length, 0) };
    if usize::try_from(got).is_ok_and(|got| got == length) { 0 } else { -1 }
}

/// Overrides the C library's variadic `syscall`. On the supported architectures, variadic and fixed arguments arrive in
/// the same places, and arguments that the caller omitted are passed on unchanged.
///
/// # Safety
/// The caller must meet the requirements of the system call.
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
    // SAFETY: the caller guarantees valid arguments, and the function type matches the C header.
    unsafe {
        if number == SYS_GETRANDOM && seeded(a as *mut c_void, b) {
            return c_long::try_from(b).unwrap_or(c_long::MAX);
        }
        let real = std::mem::transmute::<*mut c_void, SysCall>(real(&SYSCALL, c"syscall"));
        real(number, a, b, c, d, e, f)
    }
}
