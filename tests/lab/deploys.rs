//! Deploys to hosts with systemd, nginx, sshd and a firewall, and to many hosts on a network.

mod rollback;
mod waves;
