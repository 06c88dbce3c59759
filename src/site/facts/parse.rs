//! Parses the contents of system files, without any access to files.

/// Memory in bytes, from `meminfo`.
pub(super) fn memory(text: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kibibytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kibibytes.checked_mul(1024)
}

/// The name of a user, from `passwd`.
pub(super) fn user(text: &str, uid: u32) -> Option<String> {
    text.lines().find_map(|line| {
        let mut parts = line.split(':');
        let (name, number) = (parts.next()?, parts.nth(1)?);
        (number.parse() == Ok(uid) && !name.is_empty()).then(|| name.to_owned())
    })
}

/// The hypervisor, from the vendor and product names of the firmware.
pub(super) fn hypervisor(vendor: &str, product: &str) -> Option<&'static str> {
    let known = [
        ("QEMU", "kvm"),
        ("KVM", "kvm"),
        ("Amazon EC2", "amazon"),
        ("Google Compute Engine", "google"),
        ("VMware", "vmware"),
        ("innotek", "virtualbox"),
        ("VirtualBox", "virtualbox"),
        ("Xen", "xen"),
        ("Parallels", "parallels"),
        ("BHYVE", "bhyve"),
        ("OpenStack", "kvm"),
    ];
    let found = known.iter().find(|(prefix, _)| vendor.starts_with(prefix) || product.starts_with(prefix));
    // Microsoft also makes real machines.
    let microsoft = vendor == "Microsoft Corporation" && product == "Virtual Machine";
    found.map(|(_, name)| *name).or(microsoft.then_some("hyper-v"))
}

/// Whether the processor reports a hypervisor, from `cpuinfo`.
pub(super) fn is_virtual(text: &str) -> bool {
    let flags = text.lines().find(|line| line.starts_with("flags"));
    flags.is_some_and(|line| line.split_whitespace().any(|flag| flag == "hypervisor"))
}

/// The name with a domain that `/etc/hosts` has for this host, or else the name itself.
pub(super) fn fqdn(hostname: &str, hosts: &str) -> String {
    let mut names =
        hosts.lines().flat_map(|line| line.split('#').next().unwrap_or_default().split_whitespace().skip(1));
    let is_own = |name: &&str| name.split_once('.').is_some_and(|(first, _)| first.eq_ignore_ascii_case(hostname));
    names.find(is_own).unwrap_or(hostname).to_owned()
}

/// Device, mount point and type of each line of `/proc/mounts`, except below the directories of the kernel.
pub(super) fn mounts(text: &str) -> impl Iterator<Item = [String; 3]> {
    text.lines().filter_map(|line| {
        let mut fields = line
            .split(' ')
            .map(|field| String::from_utf8_lossy(&mgmt_host::system::paths::unescape(field.as_bytes())).into_owned());
        let mount = [fields.next()?, fields.next()?, fields.next()?];
        (!["/proc", "/sys", "/dev", "/run"].iter().any(|kernel| std::path::Path::new(&mount[1]).starts_with(kernel)))
            .then_some(mount)
    })
}

/// A public SSH key without its comment.
pub(super) fn public_key(text: &str) -> Option<String> {
    let mut words = text.split_whitespace();
    Some(format!("{} {}", words.next()?, words.next()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_in_bytes() {
        assert_eq!(memory("MemFree: 1 kB\nMemTotal:       16384 kB\n"), Some(16 << 20));
        assert_eq!(memory("MemTotal: many kB\n"), None);
        assert_eq!(memory("MemTotal: 18446744073709551615 kB\n"), None);
    }

    #[test]
    fn users_are_found_by_number() {
        let text = "root:x:0:0:root:/root:/bin/sh\nbroken\nweb:x:33:33::/:\n";
        assert_eq!(user(text, 33).as_deref(), Some("web"));
        assert_eq!(user(text, 34), None);
    }

    #[test]
    fn firmware_names_the_hypervisor() {
        assert_eq!(hypervisor("QEMU", "Standard PC"), Some("kvm"));
        assert_eq!(hypervisor("Microsoft Corporation", "Virtual Machine"), Some("hyper-v"));
        assert_eq!(hypervisor("Microsoft Corporation", "Surface"), None);
        assert_eq!(hypervisor("", ""), None);
    }

    #[test]
    fn the_domain_comes_from_the_hosts_file() {
        let hosts = "# 10.0.0.1 web1.old\n10.0.0.2 web10.example.com\n127.0.1.1 web1.example.com web1\n";
        assert_eq!(["web1", "db1", "a.b"].map(|name| fqdn(name, hosts)), ["web1.example.com", "db1", "a.b"]);
    }

    #[test]
    fn mounts_of_the_kernel_are_left_out() {
        let found: Vec<_> = mounts("proc /proc proc rw 0 0\n/dev/sdb /system\\040data xfs rw 0 0\n").collect();
        assert_eq!(found, [["/dev/sdb", "/system data", "xfs"]]);
    }
}
