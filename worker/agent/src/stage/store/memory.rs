//! Keeps the memory that the agent holds close to what its transfers use.

/// Has the allocator give each part's buffer back to the system. By default glibc keeps freed parts for every thread that has
/// had some, which multiplies the bound on transfers. To be called before threads are started.
#[allow(unsafe_code)]
pub fn return_large_buffers() {
    // The second threshold lets the buffers of connections, which are smaller, be used again without page faults.
    #[cfg(target_env = "gnu")]
    for (threshold, bytes) in [
        (libc::M_MMAP_THRESHOLD, 1 << 20),
        (libc::M_TRIM_THRESHOLD, 16 << 20),
    ] {
        // SAFETY: plain numbers.
        unsafe { libc::mallopt(threshold, bytes) };
    }
}
