//! Puppet code on booted hosts, with the real Puppet beside mgmt. The sites are in `puppet/sites`.

mod code;
mod exports;
mod hosts;
mod judge;
