//! Tools of the lab: hosts, disks and networks that can fail, and checks of what the machine supports.

pub(crate) mod agent;
pub(crate) mod comparison;
pub(crate) mod directory;
pub(crate) mod disk;
pub(crate) mod network;
pub(crate) mod one_host_site;
pub(crate) mod packet_delay;
pub(crate) mod releases;
pub(crate) mod requirements;
pub(crate) mod rogue_client;
pub(crate) mod site_hosts;
pub(crate) mod slots;
pub(crate) mod systemd_host;
pub(crate) mod test_mesh;
pub(crate) mod test_size;
pub(crate) mod traits;
pub(crate) mod watchdog;
