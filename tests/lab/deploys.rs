//! Deploys to hosts with systemd, nginx, sshd and a firewall, and to many hosts on a network.

mod going_back;
mod waves;
