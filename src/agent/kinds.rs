//! The table of all kinds: those of the resources crate, and those that need the mesh or a front end.

pub mod kv;
mod once;
pub mod per_boot;

use mgmt_resources::KindInfo;

/// All kinds, in the order that `mgmt explain` lists them.
pub static KINDS: &[&KindInfo] = &ALL_KINDS;

static ALL_KINDS: [&KindInfo; SYSTEM_KINDS + 2] = {
    let mut all = [&crate::kinds::kv::INFO; SYSTEM_KINDS + 2];
    all[SYSTEM_KINDS + 1] = &mgmt_site::front_end::FOREIGN_KIND;
    let mut number = 0;
    while number < SYSTEM_KINDS {
        let info = mgmt_resources::KINDS[number];
        all[number] = if matches!(info.name.as_bytes(), b"exec") { &once::EXEC_INFO } else { info };
        number += 1;
    }
    all
};

const SYSTEM_KINDS: usize = mgmt_resources::KINDS.len();
