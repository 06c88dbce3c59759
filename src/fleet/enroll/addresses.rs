//! Chooses the founder, the admins and the address of each new member, by trying the network. Changes no host.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use mgmt_base::control::members::MemberState;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_mesh::discovery::seeds::DEFAULT_PORT;

use crate::parallel::in_parallel;
use crate::ssh::protocol::Probe;
use crate::ssh::{Setback, SetbackKind, Setbacks};

use super::candidate::Candidate;
use super::decide::{Entry, Situation, member_address};

/// With three, one may fail.
const ADMINS_WANTED: usize = 3;
/// The addresses of a founder that are tried, and the hosts that are tried as a founder or in vain as an admin.
const TRIES_MAX: usize = 4;

/// The number of listed hosts that have each address. Behind NAT or with containers, many have the same.
struct AddressCounts(BTreeMap<IpAddr, usize>);

impl AddressCounts {
    /// The addresses that only this host has, the one at which ssh has arrived first.
    fn own(&self, candidate: &Candidate) -> Vec<IpAddr> {
        let mut own = candidate.host.survey.addresses.clone();
        own.retain(|address| self.0[address] == 1);
        own.sort_by_key(|address| Some(*address) != candidate.host.worker.address);
        own
    }
}

fn at_port(address: IpAddr) -> SocketAddr {
    SocketAddr::new(address, DEFAULT_PORT)
}

fn refused(why: impl ToString) -> Setback {
    SetbackKind::Refused.because(why)
}

/// Returns the hosts that can take part.
pub(super) fn assign(
    mut hosts: Vec<Candidate>,
    situation: &Situation<'_>,
    setbacks: &mut Setbacks,
) -> Result<Vec<Candidate>, Failure> {
    if let Some(admins) = &situation.args.admins
        && !hosts.iter().any(|host| host.is_named_admin(situation))
    {
        return Err(Failure::new(Exit::Usage, format!("no host that can be enrolled matches --admins {admins}")));
    }
    let mut counts = AddressCounts(BTreeMap::new());
    hosts
        .iter()
        .flat_map(|host| &host.host.survey.addresses)
        .for_each(|address| *counts.0.entry(*address).or_default() += 1);
    let is_replaced = |name: &str| hosts.iter().any(|host| host.name() == name && host.joins());
    let staying: Vec<_> =
        situation.members.members.iter().filter(|member| member.admin && !is_replaced(&member.host)).collect();
    let up = staying.iter().filter(|member| member.state == MemberState::Up);
    let (mut admins, mut count): (Vec<_>, _) =
        (up.filter_map(|member| member_address(member)).collect(), staying.len());
    if situation.cluster.is_none() && !hosts.is_empty() {
        (admins, count) = (vec![choose_bootstrap_host(&mut hosts, &counts, situation)?], 1);
    }
    let mut results =
        in_parallel(&mut hosts, |host| if host.joins() { find_address(host, &admins, &counts) } else { Ok(()) });
    let mut misses = 0;
    for number in 0..hosts.len() {
        let (is_named, host) = (hosts[number].is_named_admin(situation), &hosts[number]);
        let is_wanted = is_named || (situation.args.admins.is_none() && count < ADMINS_WANTED && misses < TRIES_MAX);
        if host.steps.entry == Entry::Promote {
            results[number] = promote(&mut hosts[number], &admins);
        } else if is_wanted && host.joins() && results[number].is_ok() {
            match try_as_admin(&mut hosts, number, &admins) {
                Ok(address) => {
                    admins.push(address);
                    (hosts[number].steps.is_admin, count) = (true, count + 1);
                }
                Err(setback) if is_named => results[number] = Err(setback),
                Err(setback) => {
                    hosts[number].steps.admin_obstacle = Some(setback.why);
                    misses += 1;
                }
            }
        }
    }
    let keep = |(host, result): (Candidate, Result<(), Setback>)| match result {
        Ok(()) => Some(host),
        Err(setback) => {
            setbacks.add(host.name(), setback);
            None
        }
    };
    Ok(hosts.into_iter().zip(results).filter_map(keep).collect())
}

/// The first host that others reach, at the address that most of them reach.
fn choose_bootstrap_host(
    hosts: &mut [Candidate],
    counts: &AddressCounts,
    situation: &Situation<'_>,
) -> Result<SocketAddr, Failure> {
    let may_found = |host: &Candidate| situation.args.admins.is_none() || host.is_named_admin(situation);
    let numbers: Vec<_> = (0..hosts.len()).filter(|number| may_found(&hosts[*number])).take(TRIES_MAX).collect();
    let mut problems = Vec::new();
    for number in numbers {
        match try_as_bootstrap_host(hosts, number, counts) {
            Ok(address) => {
                let steps = &mut hosts[number].steps;
                (steps.entry, steps.is_admin, steps.address) = (Entry::Found, true, Some(address));
                return Ok(at_port(address));
            }
            Err(setback) => problems.push(format!("{}: {}", hosts[number].name(), setback.why)),
        }
    }
    let problems: Vec<_> = problems.iter().map(|problem| Escaped(problem).to_string()).collect();
    Err(Failure::new(
        Exit::Unavailable,
        format!("nothing was changed: cannot create the mesh on any host:\n  {}", problems.join("\n  ")),
    ))
}

fn try_as_bootstrap_host(hosts: &mut [Candidate], number: usize, counts: &AddressCounts) -> Result<IpAddr, Setback> {
    let own: Vec<_> = counts.own(&hosts[number]).into_iter().take(TRIES_MAX).collect();
    hosts[number].echo(&own)?;
    let (others, mut best, mut problem) =
        (hosts.len() - 1, None::<(usize, IpAddr)>, "the host has no unique IP address".to_owned());
    for address in own {
        let askers = hosts.iter_mut().enumerate().filter(|(other, _)| *other != number);
        let probes: Vec<_> =
            in_parallel(askers, |(_, host)| host.probe(&[at_port(address)])).into_iter().flatten().flatten().collect();
        let reached = probes.iter().filter(|probe| probe.problem.is_none()).count();
        problem = probes.into_iter().find_map(|probe| probe.problem).unwrap_or(problem);
        if reached == others {
            return Ok(address);
        } else if reached > best.map_or(0, |(most, _)| most) {
            best = Some((reached, address));
        }
    }
    if best.is_none() {
        hosts[number].echo(&[])?;
    }
    best.map(|(_, address)| address).ok_or_else(|| refused(problem))
}

/// The address of a host is the one from which it reaches an admin.
fn find_address(host: &mut Candidate, admins: &[SocketAddr], counts: &AddressCounts) -> Result<(), Setback> {
    let mut problem = None;
    for admin in admins {
        for probe in host.probe(&[*admin])? {
            if probe.problem.is_none() {
                host.steps.address = probe.source.filter(|source| counts.own(host).contains(source));
                return Ok(());
            }
            problem = problem.or(probe.problem);
        }
    }
    Err(refused(problem.unwrap_or_else(|| "no admin host is up".to_owned())))
}

/// Masters have to reach each other in both directions, and quickly enough.
fn try_as_admin(hosts: &mut [Candidate], number: usize, admins: &[SocketAddr]) -> Result<SocketAddr, Setback> {
    let address = hosts[number].steps.address.ok_or_else(|| refused("an admin host needs a unique IP address"))?;
    hosts[number].echo(&[address])?;
    let mut probes = hosts[number].probe(admins)?;
    let others = hosts.iter_mut().filter(|host| host.steps.is_admin);
    probes.extend(in_parallel(others, |host| host.probe(&[at_port(address)])).into_iter().flatten().flatten());
    check_latency(&hosts[number], &probes)?;
    probes.into_iter().find_map(|probe| probe.problem).map_or(Ok(at_port(address)), |problem| Err(refused(problem)))
}

fn promote(host: &mut Candidate, admins: &[SocketAddr]) -> Result<(), Setback> {
    let probes = host.probe(admins)?;
    check_latency(host, &probes)?;
    host.steps.is_admin = true;
    Ok(())
}

fn check_latency(host: &Candidate, probes: &[Probe]) -> Result<(), Setback> {
    let Some(latency) = probes.iter().find_map(|probe| probe.excessive_latency.as_ref()) else { return Ok(()) };
    let why = format!("too far from the other admins to be a master: {latency}");
    tracing::warn!(
        "{} is {}. Choose hosts that are closer together with --admins",
        Escaped(host.name()),
        Escaped(&why)
    );
    Err(refused(why))
}
