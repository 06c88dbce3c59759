//! The capabilities of a program: as `setcap` takes them, and as the kernel stores them. Pure.

/// In the order of their numbers in capabilities(7).
const NAMES: &str = "chown dac_override dac_read_search fowner fsetid kill setgid setuid setpcap linux_immutable \
    net_bind_service net_broadcast net_admin net_raw ipc_lock ipc_owner sys_module sys_rawio sys_chroot sys_ptrace \
    sys_pacct sys_admin sys_boot sys_nice sys_resource sys_time sys_tty_config mknod lease audit_write audit_control \
    setfcap mac_override mac_admin syslog wake_alarm block_suspend audit_read perfmon bpf checkpoint_restore";
/// The second revision of the attribute. Its lowest bit makes all capabilities effective.
const REVISION: u32 = 0x0200_0000;

/// The attribute for clauses such as `cap_net_raw,cap_net_admin=ep`; empty for no clause.
pub(super) fn encode(clauses: &[String]) -> Result<Vec<u8>, String> {
    let mut sets = [0_u64; 3];
    for clause in clauses.iter().flat_map(|text| text.split_whitespace()) {
        let (names, flags) = clause.split_once(['=', '+']).unwrap_or((clause, "ep"));
        if !flags.contains(['p', 'i']) || !flags.chars().all(|flag| "eip".contains(flag)) {
            return Err(format!("{clause:?} needs the flags p or i, and may have e, as in cap_net_raw=ep"));
        }
        for name in names.to_ascii_lowercase().split(',') {
            let number = NAMES.split(' ').position(|known| name.strip_prefix("cap_") == Some(known));
            let number = number.ok_or_else(|| format!("{name:?} is not a capability such as cap_net_bind_service"))?;
            for (set, flag) in sets.iter_mut().zip(['e', 'i', 'p']) {
                *set |= u64::from(flags.contains(flag)) << number;
            }
        }
    }
    let [effective, inheritable, permitted] = sets;
    match permitted | inheritable {
        0 => Ok(Vec::new()),
        all if effective != 0 && effective != all => {
            Err("the flag e must be set for all of a file's capabilities, or for none".into())
        }
        _ => {
            let header = (REVISION | u32::from(effective != 0)).to_le_bytes();
            let (permitted, inheritable) = (permitted.to_le_bytes(), inheritable.to_le_bytes());
            Ok([&header, &permitted[..4], &inheritable[..4], &permitted[4..], &inheritable[4..]].concat())
        }
    }
}

/// An attribute in the words of `getcap`.
pub(super) fn describe(attribute: &[u8]) -> String {
    let has_bit = |offset: usize, bit: usize| {
        attribute.get(offset + bit / 32 * 8 + bit % 32 / 8).is_some_and(|byte| (byte >> (bit % 8)) & 1 != 0)
    };
    let clause = |(number, name)| {
        let flags = [(has_bit(0, 0), 'e'), (has_bit(8, number), 'i'), (has_bit(4, number), 'p')];
        let flags: String = flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect();
        flags.contains(['i', 'p']).then(|| format!("cap_{name}={flags}"))
    };
    NAMES.split(' ').enumerate().filter_map(clause).collect::<Vec<_>>().join(" ")
}
