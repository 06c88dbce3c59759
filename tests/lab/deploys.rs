//! Deploys to hosts with systemd, nginx, sshd and a firewall, and to many hosts on a network.

mod full_disk;
mod offboarding;
mod rollback;
mod waves;
