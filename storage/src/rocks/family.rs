//! Handles of column families, and `CreateColumnFamilies`, for which the crate `rocksdb` has no binding.
//!
//! After each call that creates families, RocksDB writes the options of all families to a file and parses it again. One call for each day
//! of a year therefore takes a minute, and for five years half an hour.

use std::ffi::{CStr, CString, c_char};
use std::ptr::null_mut;
use std::sync::Arc;

use librocksdb_sys as ffi;
use rocksdb::{AsColumnFamilyRef, AsRawPtr, BoundColumnFamily, DB, Options};

use crate::fault::{DATABASE, Result, StorageError};

/// An open column family. It must not outlive its database.
#[derive(Clone)]
pub(super) enum Family {
    /// It existed when the database was opened, so the crate has a handle too.
    Opened(Arc<BoundColumnFamily<'static>>),
    Created(Arc<Handle>),
}

pub(super) struct Handle(*mut ffi::rocksdb_column_family_handle_t);

// SAFETY: RocksDB's handles may be used and destroyed on any thread.
unsafe impl Send for Handle {}
// SAFETY: as above.
unsafe impl Sync for Handle {}

impl Drop for Handle {
    fn drop(&mut self) {
        // SAFETY: this is the only owner, and the database is still open.
        unsafe { ffi::rocksdb_column_family_handle_destroy(self.0) }
    }
}

impl AsColumnFamilyRef for Family {
    fn inner(&self) -> *mut ffi::rocksdb_column_family_handle_t {
        match self {
            Family::Opened(handle) => handle.inner(),
            Family::Created(handle) => handle.0,
        }
    }
}

impl Family {
    /// Creates families in the order of `names`. After an error, the first ones may exist; they are returned with it.
    pub fn create_all(database: &DB, options: &Options, names: &[&str]) -> (Vec<Family>, Result<()>) {
        // Invariant: names of families are constants, or a prefix and a number.
        let names = Vec::from_iter(names.iter().map(|name| CString::new(*name).expect("no NUL")));
        let pointers = Vec::from_iter(names.iter().map(|name| name.as_ptr()));
        let (mut count, mut error) = (0, null_mut());
        // SAFETY: all pointers are of live objects. The list has `count` handles, which outlive it, and `error` is ours to free.
        unsafe {
            let (database, options, length) = (database.as_raw_ptr(), options.as_raw_ptr(), pointers.len() as i32);
            let list = ffi::rocksdb_create_column_families(database, options, length, pointers.as_ptr(), &mut count, &mut error);
            let families = (0..count).map(|at| Family::Created(Arc::new(Handle(*list.add(at))))).collect();
            ffi::rocksdb_create_column_families_destroy(list);
            (families, result_of("create family", error))
        }
    }

    /// Drops the family `name`. Its files are deleted once the last handle and iterator are freed.
    pub fn drop_from(&self, database: &DB, name: &str) -> Result<()> {
        let action = "drop family";
        let Family::Created(handle) = self else { return database.drop_cf(name).map_err(|error| failed(action, error.into_string())) };
        let mut error = null_mut();
        // SAFETY: both pointers are of live objects, and `error` is ours to free.
        unsafe {
            ffi::rocksdb_drop_column_family(database.as_raw_ptr(), handle.0, &mut error);
            result_of(action, error)
        }
    }
}

/// # Safety
///
/// `error` is null, or a message of RocksDB that nobody else frees.
unsafe fn result_of(action: &'static str, error: *mut c_char) -> Result<()> {
    if error.is_null() {
        return Ok(());
    }
    // SAFETY: see above.
    unsafe {
        let reason = CStr::from_ptr(error).to_string_lossy().into_owned();
        ffi::rocksdb_free(error.cast());
        Err(failed(action, reason))
    }
}

fn failed(action: &'static str, reason: String) -> StorageError {
    match reason.starts_with("Corruption") {
        true => StorageError::corrupt(DATABASE, format!("{action}: {reason}")),
        false => StorageError::Database { action, reason },
    }
}
