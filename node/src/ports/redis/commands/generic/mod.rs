//! Commands for keys of any type.

pub(crate) mod copy;
pub(crate) mod del;
pub(crate) mod exists;
pub(crate) mod expire;
pub(crate) mod key_type;
pub(crate) mod object;
pub(crate) mod randomkey;
pub(crate) mod rename;
pub(crate) mod scan;
pub(crate) mod sort;
