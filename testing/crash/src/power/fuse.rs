//! Connects a layer to the kernel: mounts it, and maps the requests that `fuser` decodes to operations on its state.

use super::content::Content;
use super::serve::{Shared, State};
use super::tree::{Body, Folder, Node};
use fuser::{
    BsdFileFlags, Config, Errno, FallocateFlags, FileAttr, FileHandle, FileType, Filesystem,
    FopenFlags, Generation, INodeNo, InitFlags, KernelConfig, LockOwner, OpenFlags, Owner,
    RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry,
    ReplyOpen, ReplyStatfs, ReplyWrite, Request, SessionACL, TimeOrNow, WriteFlags,
};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use std::ffi::{CString, OsStr};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

/// Number of threads that serve requests. Two flushers, one other writer and a reader may each be waiting for a sync.
const WORKERS: usize = 5;
/// Maximum size of one write request.
const MAX_WRITE: u32 = 1 << 20;
const BLOCK_BYTES: u32 = 4096;
/// How long the kernel may cache names and attributes. They change only through its own requests.
const TTL: Duration = Duration::from_secs(1 << 20);
/// Keeps a file's page cache when the file is opened again, as a disk's file system does.
const KEEP_CACHE: FopenFlags = FopenFlags::FOPEN_KEEP_CACHE;

/// One mount of a layer, and the threads that serve it. Dropping it aborts the pending requests and unmounts.
pub(super) struct Mount {
    at: PathBuf,
    shared: Arc<Shared>,
    session: Option<JoinHandle<io::Result<()>>>,
}

impl Mount {
    /// Mounts with the system call, which requires root. `fuser` would fall back to `fusermount` for other users, but
    /// they cannot force the unmount that a power cut needs.
    pub(super) fn new(at: &Path, shared: &Arc<Shared>) -> Result<Mount, String> {
        let device = File::options()
            .read(true)
            .write(true)
            .open("/dev/fuse")
            .map_err(|error| format!("/dev/fuse: {error}"))?;
        let data = format!(
            "fd={},rootmode=40000,user_id=0,group_id=0",
            device.as_raw_fd()
        );
        let data = CString::new(data).expect("without a zero byte");
        let failed = |error: io::Error| {
            format!("no file system can be mounted on {}: {error}", at.display())
        };
        mount(
            "packhorse-power",
            at,
            "fuse",
            MountFlags::NOSUID | MountFlags::NODEV,
            Some(data.as_c_str()),
        )
        .map_err(|error| failed(error.into()))?;
        shared.lock().mounted = true;

        let mut mounted = Mount {
            at: at.into(),
            shared: Arc::clone(shared),
            session: None,
        };
        let mut config = Config::default();
        config.n_threads = Some(WORKERS);

        // The mount has no `allow_other`, so the kernel already keeps other users out.
        let session = fuser::Session::from_fd(
            Handler(Arc::clone(shared)),
            device.into(),
            SessionACL::All,
            config,
        );
        let session = session.map_err(failed)?;
        mounted.session = Some(std::thread::spawn(move || session.run()));
        Ok(mounted)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // Abort the requests before waking the threads that a freeze has blocked, so that their replies go nowhere.
        let _unmounted = unmount(&self.at, UnmountFlags::FORCE | UnmountFlags::DETACH);
        self.shared.lock().mounted = false;
        self.shared.changed.notify_all();
        if let Some(session) = self.session.take() {
            let ended = session.join().expect("the session does not panic");
            assert!(
                ended.is_ok() || std::thread::panicking(),
                "the FUSE session failed: {ended:?}"
            );
        }
    }
}

struct Handler(Arc<Shared>);

impl Handler {
    /// Serves a request at which no fault or power cut can be aimed.
    fn serve<T>(&self, request: impl FnOnce(&mut State) -> Result<T, Errno>) -> Result<T, Errno> {
        request(&mut *self.0.enter()?)
    }

    fn remove(&self, parent: INodeNo, name: &OsStr, is_folder: bool) -> Result<(), Errno> {
        self.0.change_name(parent.0, |state| {
            Ok(state.tree.remove(parent.0, name.as_bytes(), is_folder)?)
        })
    }
}

fn attributes(state: &State, node: Node) -> Result<FileAttr, Errno> {
    let item = state.tree.item(node)?;
    let (kind, perm, size) = match &item.body {
        Body::File(content) => (FileType::RegularFile, 0o644, content.size() as u64),
        Body::Folder(_) => (FileType::Directory, 0o755, BLOCK_BYTES.into()),
    };
    Ok(FileAttr {
        ino: INodeNo(node),
        size,
        blocks: size.div_ceil(512),
        atime: item.written,
        mtime: item.written,
        ctime: item.written,
        crtime: item.written,
        kind,
        perm,
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: BLOCK_BYTES,
        flags: 0,
    })
}

fn reply_empty(reply: ReplyEmpty, result: Result<(), Errno>) {
    match result {
        Ok(()) => reply.ok(),
        Err(errno) => reply.error(errno),
    }
}

fn reply_entry(reply: ReplyEntry, result: Result<FileAttr, Errno>) {
    match result {
        Ok(attributes) => reply.entry(&TTL, &attributes, Generation(0)),
        Err(errno) => reply.error(errno),
    }
}

fn reply_attributes(reply: ReplyAttr, result: Result<FileAttr, Errno>) {
    match result {
        Ok(attributes) => reply.attr(&TTL, &attributes),
        Err(errno) => reply.error(errno),
    }
}

impl Filesystem for Handler {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        config.set_max_write(MAX_WRITE).expect("a valid size");
        config.set_max_background(64).expect("not zero");
        // A kernel without this capability serializes the lookups in a directory, which is only slower.
        let _unsupported = config.add_capabilities(InitFlags::FUSE_PARALLEL_DIROPS);
        Ok(())
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let found = self.serve(|state| {
            let node = state.tree.lookup(parent.0, name.as_bytes())?;
            attributes(state, node)
        });
        reply_entry(reply, found);
    }

    fn getattr(&self, _: &Request, node: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply_attributes(reply, self.serve(|state| attributes(state, node.0)));
    }

    /// Only the size can be changed. The other attributes are ignored.
    fn setattr(
        &self,
        _: &Request,
        node: INodeNo,
        _mode: Option<u32>,
        _uid: Option<u32>,
        _gid: Option<u32>,
        size: Option<u64>,
        _atime: Option<TimeOrNow>,
        _mtime: Option<TimeOrNow>,
        _ctime: Option<SystemTime>,
        _: Option<FileHandle>,
        _crtime: Option<SystemTime>,
        _chgtime: Option<SystemTime>,
        _bkuptime: Option<SystemTime>,
        _: Option<BsdFileFlags>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let changed = self.serve(|state| {
            if let Some(size) = size {
                self.0.check_space(state, node.0, size as usize)?;
                state.tree.file(node.0)?.resize(size as usize);
            }
            attributes(state, node.0)
        });
        reply_attributes(reply, changed);
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _mode: u32,
        _umask: u32,
        _: Owner,
        reply: ReplyEntry,
    ) {
        let made = self.serve(|state| {
            let node =
                state
                    .tree
                    .add(parent.0, name.as_bytes(), Body::Folder(Folder::default()))?;
            attributes(state, node)
        });
        reply_entry(reply, made);
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _mode: u32,
        _umask: u32,
        _flags: i32,
        _kill_suid_gid: bool,
        _: Owner,
        reply: ReplyCreate,
    ) {
        let created = self.0.change_name(parent.0, |state| {
            let node = state
                .tree
                .add(parent.0, name.as_bytes(), Body::File(Content::default()))?;
            state.open(node)?;
            attributes(state, node)
        });
        match created {
            Ok(attributes) => {
                reply.created(&TTL, &attributes, Generation(0), FileHandle(0), KEEP_CACHE)
            }
            Err(errno) => reply.error(errno),
        }
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        reply_empty(reply, self.remove(parent, name, false));
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        reply_empty(reply, self.remove(parent, name, true));
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if !flags.is_empty() {
            return reply.error(Errno::EINVAL);
        }
        let from = (parent.0, name.as_bytes());
        let to = (new_parent.0, new_name.as_bytes());
        reply_empty(
            reply,
            self.0
                .change_name(parent.0, |state| Ok(state.tree.rename(from, to)?)),
        );
    }

    fn open(
        &self,
        _: &Request,
        node: INodeNo,
        _: OpenFlags,
        _kill_suid_gid: bool,
        reply: ReplyOpen,
    ) {
        match self.serve(|state| state.open(node.0)) {
            Ok(()) => reply.opened(FileHandle(0), KEEP_CACHE),
            Err(errno) => reply.error(errno),
        }
    }

    fn release(
        &self,
        _: &Request,
        node: INodeNo,
        _: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        reply_empty(reply, self.0.enter().map(|mut state| state.release(node.0)));
    }

    fn read(
        &self,
        _: &Request,
        node: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.serve(|state| {
            Ok(state
                .tree
                .file(node.0)?
                .read(offset as usize, size as usize)
                .to_vec())
        }) {
            Ok(bytes) => reply.data(&bytes),
            Err(errno) => reply.error(errno),
        }
    }

    fn write(
        &self,
        request: &Request,
        node: INodeNo,
        _: FileHandle,
        offset: u64,
        bytes: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        // The `pid` of a request is the id of the calling thread.
        match self.0.write(node.0, offset as usize, bytes, request.pid()) {
            Ok(()) => reply.written(bytes.len() as u32),
            Err(errno) => reply.error(errno),
        }
    }

    fn fallocate(
        &self,
        _: &Request,
        node: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        let allocated = self.serve(|state| {
            let keeps_size = mode == FallocateFlags::FALLOC_FL_KEEP_SIZE.bits();
            if mode != 0 && !keeps_size {
                return Err(Errno::EOPNOTSUPP);
            }
            let end = offset.saturating_add(length) as usize;
            self.0.check_space(state, node.0, end)?;
            let file = state.tree.file(node.0)?;
            if !keeps_size && end > file.size() {
                file.resize(end);
            }
            Ok(())
        });
        reply_empty(reply, allocated);
    }

    fn fsync(&self, _: &Request, node: INodeNo, _: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        reply_empty(reply, self.0.sync(node.0));
    }

    fn fsyncdir(
        &self,
        _: &Request,
        node: INodeNo,
        _: FileHandle,
        _datasync: bool,
        reply: ReplyEmpty,
    ) {
        reply_empty(reply, self.0.sync(node.0));
    }

    fn opendir(&self, _: &Request, node: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        match self.serve(|state| state.list(node.0)) {
            Ok(handle) => reply.opened(FileHandle(handle), FopenFlags::empty()),
            Err(errno) => reply.error(errno),
        }
    }

    fn readdir(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let listed = self.serve(|state| {
            let listing = state.listings.get(&handle.0).ok_or(Errno::EINVAL)?;
            for ((name, node, kind), next) in listing.iter().zip(1..).skip(offset as usize) {
                let is_full = reply.add(INodeNo(*node), next, *kind, OsStr::from_bytes(name));
                if is_full {
                    break;
                }
            }
            Ok(())
        });
        match listed {
            Ok(()) => reply.ok(),
            Err(errno) => reply.error(errno),
        }
    }

    fn releasedir(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        reply: ReplyEmpty,
    ) {
        reply_empty(
            reply,
            self.0
                .enter()
                .map(|mut state| drop(state.listings.remove(&handle.0))),
        );
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let blocks = self.0.options.bytes as u64 / u64::from(BLOCK_BYTES);
        match self.serve(|state| {
            Ok(blocks.saturating_sub((state.used() as u64).div_ceil(BLOCK_BYTES.into())))
        }) {
            Ok(free) => reply.statfs(
                blocks,
                free,
                free,
                1 << 20,
                1 << 20,
                BLOCK_BYTES,
                255,
                BLOCK_BYTES,
            ),
            Err(errno) => reply.error(errno),
        }
    }
}
