//! Puppet code on booted hosts, with the real Puppet beside mgmt. The sites are in `puppet/sites`.

mod code;
mod edges;
mod exports;
mod hosts;
mod judge;
mod runs;
