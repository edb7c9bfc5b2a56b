//! The system calls that a sandbox refuses: those that change namespaces and mounts, and the large interfaces of the kernel
//! that are open to every user and that batch programs do without.
#![allow(unsafe_code)]

use std::{io, os::raw::c_long};

use libc::{BPF_JEQ, BPF_JGE, BPF_JSET, sock_filter};

use super::checked;

/// Calls refused with `EPERM`.
const FORBIDDEN: &[c_long] = &[
    libc::SYS_setns,
    libc::SYS_mount,
    libc::SYS_umount2,
    libc::SYS_pivot_root,
    libc::SYS_chroot,
    libc::SYS_open_tree,
    libc::SYS_move_mount,
    libc::SYS_fsopen,
    libc::SYS_fspick,
    libc::SYS_mount_setattr,
    libc::SYS_open_by_handle_at,
    libc::SYS_quotactl,
    libc::SYS_fanotify_init,
    libc::SYS_ptrace,
    libc::SYS_add_key,
    libc::SYS_request_key,
    libc::SYS_keyctl,
    libc::SYS_bpf,
    libc::SYS_perf_event_open,
    libc::SYS_userfaultfd,
    libc::SYS_syslog,
    libc::SYS_init_module,
    libc::SYS_finit_module,
    libc::SYS_delete_module,
    libc::SYS_kexec_load,
    libc::SYS_reboot,
];
/// Calls refused with `ENOSYS`, on which libraries fall back to older calls. A filter can't see what they request.
const ABSENT: [c_long; 2] = [libc::SYS_clone3, libc::SYS_io_uring_setup];
/// Other families of sockets pass by the firewall (vsock), or have the kernel load rarely used modules.
const FAMILIES: [i32; 4] = [
    libc::AF_UNIX,
    libc::AF_INET,
    libc::AF_INET6,
    libc::AF_NETLINK,
];
/// Calls that succeed without any effect for the root of an image, whose namespace has no other user.
const FAKED: &[c_long] = &[
    #[cfg(target_arch = "x86_64")]
    libc::SYS_chown,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_lchown,
    libc::SYS_fchown,
    libc::SYS_fchownat,
    libc::SYS_setuid,
    libc::SYS_setgid,
    libc::SYS_setreuid,
    libc::SYS_setregid,
    libc::SYS_setresuid,
    libc::SYS_setresgid,
    libc::SYS_setgroups,
    libc::SYS_capset,
];
/// The only calls that work after [`seal`].
const SEALED: &[c_long] = &[
    libc::SYS_read,
    libc::SYS_write,
    libc::SYS_close,
    libc::SYS_brk,
    libc::SYS_mmap,
    libc::SYS_mremap,
    libc::SYS_munmap,
    libc::SYS_getrandom,
    libc::SYS_rt_sigaction,
    libc::SYS_rt_sigreturn,
    libc::SYS_exit_group,
];
/// The further calls that work after [`seal_for_reading`], beside those that open a file.
const READING: &[c_long] = &[
    libc::SYS_pread64,
    libc::SYS_preadv,
    libc::SYS_lseek,
    libc::SYS_fstat,
    libc::SYS_newfstatat,
    libc::SYS_statx,
    libc::SYS_getdents64,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_readlink,
    libc::SYS_readlinkat,
    libc::SYS_clock_gettime,
    libc::SYS_futex,
];
/// The flags with which `openat` would change a file.
const WRITING_FLAGS: i32 = libc::O_WRONLY | libc::O_RDWR | libc::O_CREAT | libc::O_TRUNC;

/// `AUDIT_ARCH_*` of linux/audit.h.
const ARCHITECTURES: [(&str, u32); 2] = [("x86_64", 0xc000_003e), ("aarch64", 0xc000_00b7)];
/// The numbers of the x32 interface begin here: they are the same calls once more.
const X32: u32 = 0x4000_0000;
// Offsets in `struct seccomp_data`, on a little-endian machine.
const NUMBER: u32 = 0;
const ARCHITECTURE: u32 = 4;
const FIRST_ARGUMENT: u32 = 16;
const THIRD_ARGUMENT: u32 = 32;

/// Filters the calls of this thread and its children. `may_make_siblings`: `CLONE_PARENT` is allowed, as a fork server needs
/// it; without it, every process that outlives a task descends from the sandbox's init.
/// `has_aliases`: `setns` is allowed, for a new process to enter its [`crate::isolation::alias`]; a task lacks the capability for it.
pub(super) fn install(may_make_siblings: bool, has_aliases: bool) -> io::Result<()> {
    apply(&filter(architecture()?, may_make_siblings, has_aliases))
}

/// The filter for [`FAKED`]. It goes on top of the sandbox's, which has checked the architecture.
pub(crate) struct FakeRoot(Vec<sock_filter>);

impl FakeRoot {
    pub fn new() -> Self {
        // The error number 0 skips the call and reports success.
        let faked = FAKED
            .iter()
            .flat_map(|number| when(BPF_JEQ, *number as u32, &[answer(libc::SECCOMP_RET_ERRNO)]));
        Self(
            [
                vec![load(NUMBER)],
                faked.collect(),
                vec![answer(libc::SECCOMP_RET_ALLOW)],
            ]
            .concat(),
        )
    }

    /// Filters the calling process, without allocating.
    pub fn apply(&self) -> io::Result<()> {
        apply(&self.0)
    }
}

/// Makes a process of one thread this user, unless that is 0, and leaves it nothing but memory and its open files.
pub fn seal(user: u32) -> io::Result<()> {
    if user != 0 {
        // SAFETY: plain numbers, and no groups at a null pointer.
        unsafe {
            checked(libc::setgroups(0, std::ptr::null()))?;
            checked(libc::setresgid(user, user, user))?;
            checked(libc::setresuid(user, user, user))?;
        }
    }
    allow_only(allowing(SEALED), libc::EPERM)
}

/// Leaves a process of one thread nothing but memory, its open files, and reading the files that its user may read.
pub(crate) fn seal_for_reading() -> io::Result<()> {
    // After `EPERM`, libraries try other ways.
    let errno = libc::EACCES;
    let refuse = answer(libc::SECCOMP_RET_ERRNO | errno as u32);
    let unless_writing = [
        vec![load(THIRD_ARGUMENT)],
        when(BPF_JSET, WRITING_FLAGS as u32, &[refuse]),
        vec![answer(libc::SECCOMP_RET_ALLOW)],
    ];

    let rules = [
        allowing(SEALED),
        allowing(READING),
        when(BPF_JEQ, libc::SYS_openat as u32, &unless_writing.concat()),
    ];
    allow_only(rules.concat(), errno)
}

fn allowing(calls: &[c_long]) -> Vec<sock_filter> {
    let allow = answer(libc::SECCOMP_RET_ALLOW);
    let rule = |number: &c_long| when(BPF_JEQ, *number as u32, &[allow]);
    calls.iter().flat_map(rule).collect()
}

/// Refuses every call for which the rules have no answer, and hides the process from others of its user.
fn allow_only(rules: Vec<sock_filter>, errno: i32) -> io::Result<()> {
    let none: c_long = 0;
    // SAFETY: plain numbers.
    unsafe {
        checked(libc::prctl(libc::PR_SET_DUMPABLE, none, none, none, none))?;
        checked(libc::prctl(
            libc::PR_SET_NO_NEW_PRIVS,
            1 as c_long,
            none,
            none,
            none,
        ))?;
    }

    let refuse = answer(libc::SECCOMP_RET_ERRNO | errno as u32);
    let native = [vec![load(NUMBER)], rules, vec![refuse]].concat();
    apply(
        &[
            vec![load(ARCHITECTURE)],
            when(BPF_JEQ, architecture()?, &native),
            vec![refuse],
        ]
        .concat(),
    )
}

fn architecture() -> io::Result<u32> {
    let known = ARCHITECTURES
        .iter()
        .find(|(name, _)| *name == std::env::consts::ARCH);
    Ok(known.ok_or(io::ErrorKind::Unsupported)?.1)
}

fn apply(filter: &[sock_filter]) -> io::Result<()> {
    let program = libc::sock_fprog {
        len: filter.len() as u16,
        filter: filter.as_ptr().cast_mut(),
    };
    // SAFETY: the program points to as many instructions as it says, and the kernel copies them.
    checked(unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            0,
            &program,
        )
    })
    .map(drop)
}

fn filter(architecture: u32, may_make_siblings: bool, has_aliases: bool) -> Vec<sock_filter> {
    let allow = answer(libc::SECCOMP_RET_ALLOW);
    let refuse = |errno: i32| answer(libc::SECCOMP_RET_ERRNO | errno as u32);
    let call = |number: c_long, body: &[sock_filter]| when(BPF_JEQ, number as u32, body);
    // Every other kind of namespace takes a capability, which only a new user namespace would give.
    let flags = libc::CLONE_NEWUSER
        | if may_make_siblings {
            0
        } else {
            libc::CLONE_PARENT
        };
    let by_flags = [
        vec![load(FIRST_ARGUMENT)],
        when(BPF_JSET, flags as u32, &[refuse(libc::EPERM)]),
        vec![allow],
    ];
    let families = FAMILIES
        .iter()
        .flat_map(|family| when(BPF_JEQ, *family as u32, &[allow]))
        .collect();
    let by_family = [
        vec![load(FIRST_ARGUMENT)],
        families,
        vec![refuse(libc::EAFNOSUPPORT)],
    ];

    let mut native = vec![load(NUMBER)];
    native.extend(when(BPF_JGE, X32, &[refuse(libc::ENOSYS)]));
    native.extend(
        [libc::SYS_clone, libc::SYS_unshare]
            .iter()
            .flat_map(|number| call(*number, &by_flags.concat())),
    );
    native.extend(
        [libc::SYS_socket, libc::SYS_socketpair]
            .iter()
            .flat_map(|number| call(*number, &by_family.concat())),
    );
    if has_aliases {
        native.extend(call(libc::SYS_setns, &[allow]));
    }
    native.extend(
        ABSENT
            .iter()
            .flat_map(|number| call(*number, &[refuse(libc::ENOSYS)])),
    );
    native.extend(
        FORBIDDEN
            .iter()
            .flat_map(|number| call(*number, &[refuse(libc::EPERM)])),
    );
    native.push(allow);
    let foreign = answer(libc::SECCOMP_RET_KILL_PROCESS);
    [
        vec![load(ARCHITECTURE)],
        when(BPF_JEQ, architecture, &native),
        vec![foreign],
    ]
    .concat()
}

/// Runs the body, which must end in an answer, if the loaded word passes the test; skips it otherwise.
fn when(test: u32, value: u32, body: &[sock_filter]) -> Vec<sock_filter> {
    let skipped = u8::try_from(body.len()).expect("the filter is short");
    [
        &[sock_filter {
            code: (libc::BPF_JMP | test) as u16,
            jt: 0,
            jf: skipped,
            k: value,
        }],
        body,
    ]
    .concat()
}

fn load(offset: u32) -> sock_filter {
    sock_filter {
        code: (libc::BPF_LD | libc::BPF_W | libc::BPF_ABS) as u16,
        jt: 0,
        jf: 0,
        k: offset,
    }
}

fn answer(action: u32) -> sock_filter {
    sock_filter {
        code: libc::BPF_RET as u16,
        jt: 0,
        jf: 0,
        k: action,
    }
}
