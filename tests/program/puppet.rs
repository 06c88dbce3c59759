//! Puppet catalogs, with the real program, without root and without Puppet. The lab has the tests with Puppet.

mod catalogs;
mod import;
mod order;
mod problems;
mod stories;
