/** The kinds of problems that follow from the router's report. */
import { DROP_CAUSES } from '../core/drop-causes.ts';
import { orDeletePod } from '../core/pod-advice.ts';
import { defineFault, defineWarning } from '../core/problem.ts';

/**
 * A host that is off, a frozen router and a firewall look alike from here, and the observed error
 * changes from one attempt to the next. They therefore share one advice, which opens nothing.
 */
export const HOST_UNREACHABLE = defineFault('host-unreachable', {
  meaning: 'A host or its router does not respond. The message says what was observed.',
  advice:
    "check that the host is up and that there is a route to it; then run 'weave doctor' there, which tests its router and firewall",
});

/** A stopped router and a host that was reset or reinstalled look the same from here. */
export const ROUTER_STOPPED = defineFault('router-stopped', {
  meaning: "A host refuses TCP connections to the router's port.",
  advice:
    "run 'weave launch' on that host; if it was reset or reinstalled, run 'weave join-token' here and the printed command there",
  adviceOnNode: orDeletePod,
});

export const HOST_NOT_FOUND = defineFault('host-not-found', {
  meaning: "A peer's hostname does not exist.",
  advice: "if the hostname is wrong, replace it with 'weave forget' and 'weave connect'",
});

export const MEMBERSHIP_MISMATCH = defineFault('membership-mismatch', {
  meaning: "Two hosts have different passwords, or one refuses the other's certificate.",
  advice: "if both belong to this network, run 'weave doctor' on each, which shows how to rejoin",
});

export const PEER_INCOMPATIBLE = defineFault('peer-incompatible', {
  meaning: 'Two hosts cannot connect because of their versions or ciphers.',
  advice: 'run the same version on both hosts, with the same --cipher and protocol options',
});

export const NO_DATAGRAMS = defineFault('no-datagrams', {
  meaning: 'TCP to a host works, but no UDP datagrams get through, so no traffic flows.',
  advice: "run 'weave doctor' on both hosts to test their firewalls",
});

export const CONNECTION_FAILED = defineFault('connection-failed', {
  meaning: 'A connection carries no traffic, for the reason in the message.',
  advice: "run 'weave doctor' on that host",
});

export const NOT_DELIVERED = defineFault('not-delivered', {
  meaning:
    "The routers are connected, but permitted traffic is lost: test frames do not pass between the hosts' bridges, or this host keeps dropping packets.",
  advice:
    "run 'weave doctor' on both hosts; if it finds nothing else, look for a filter between them",
});

export const CONNECTING = defineWarning('connecting', {
  meaning: 'The first attempt to connect to a host has not ended yet.',
  advice: 'wait a few seconds',
});

export const OVER_TCP = defineWarning('over-tcp', {
  meaning: 'Traffic to a host uses TCP or a relay, because no UDP datagrams get through.',
  advice: NO_DATAGRAMS.advice,
});

export const POOR_LINK = defineWarning('poor-link', {
  meaning: 'The direct link to a host loses packets, is throttled or has a high round-trip time.',
  advice: "measure the link with 'weave ping HOST --sweep'",
});

export const NOT_A_MEMBER = defineFault('not-a-member', {
  meaning: 'The network rejects this host, for example because it was removed or has expired.',
  advice:
    "if this host belongs to the network, run 'weave join-token' on an admin, and the printed command here",
  adviceOnNode: orDeletePod,
});

export const NOT_READY = defineFault('not-ready', {
  meaning: 'The router cannot carry traffic yet. The message gives the reason.',
  advice: "if this persists, see the router's log",
});

export const TRAFFIC_LIMITED = defineWarning('traffic-limited', {
  meaning:
    'This host keeps dropping permitted traffic, because it exceeds a limit or overloads the router.',
  advice: "find the busiest senders with 'weave top', and make them send less",
});

export const PATH_MTU = defineWarning('path-mtu', {
  meaning:
    'Packets that are larger than the path MTU keep being lost, because the path drops IP fragments or their sender ignores ICMP errors.',
  advice: DROP_CAUSES.io['lost-to-mtu'].advice,
});

export const RULES_NOT_ENFORCED = defineWarning('rules-not-enforced', {
  meaning: 'A host does not fully enforce the access rules or its other filters.',
  advice: 'keep protected workloads on other hosts until the stated cause is removed',
});

export const RULE_UNMATCHED = defineWarning('rule-unmatched', {
  meaning: 'A rule protects nothing, because its target has never been seen or is not trusted.',
  advice:
    "check the target's spelling against 'weave ps'; if it is right, the rule applies as soon as the target starts",
});

export const RULE_ACROSS_SUBNETS = defineWarning('rule-across-subnets', {
  meaning: 'A rule allows nothing, because its source and target share no subnet.',
  advice: 'put both in one subnet; with Docker, connect both containers to the same network',
});

export const RULE_BYPASSED = defineFault('rule-bypassed', {
  meaning: 'A probe reached a target although no rule allows it.',
  advice:
    "look for errors in 'weave status', and for tables of other programs in 'nft list ruleset'",
});
