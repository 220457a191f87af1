/**
 * The endpoints of `weave allow`, `weave grant`, `weave publish` and `weave route`, with their
 * request and reply types.
 */

import { defineGetEndpoint, definePostEndpoint } from '../core/http/json-endpoint.ts';
import type { Problem } from '../core/problem.ts';
import { sh } from '../core/shell.ts';
import type { PolicyExplanationReply } from './network-policy-endpoints.ts';

export const AllowRuleEndpoints = {
  change: definePostEndpoint<AllowRuleChangeRequest, AllowRuleChangeReply>('/rules'),
  /** Makes the rules equal to a rule file, or compares them with it. */
  applyFile: definePostEndpoint<RuleFileRequest, RuleFileReply>('/rules/file'),
  /** Returns the current rules as a rule file. */
  exportFile: defineGetEndpoint<{ readonly text: string }>('/rules/file'),
  /** Sends each local target a packet that no rule allows, and reports what the kernel does. */
  probe: definePostEndpoint<object, { readonly results: readonly RuleTargetProbeResult[] }>(
    '/rules/probe',
  ),
  /** Waits up to 5 s for the other hosts to apply the changes that were made on this host. */
  confirmations: defineGetEndpoint<ChangeConfirmations>('/rules/confirmations'),
  /**
   * Explains whether the rules allow a connection. `from` and `to` are addresses or peer names.
   * `fromHost` and `toHost` are the peer names of their hosts, which DNS knows only for a named
   * workload. The reply is null if neither a rule nor a closed admin has a say.
   */
  explain: defineGetEndpoint<
    PolicyExplanationReply | null,
    'from' | 'to' | 'port' | 'fromHost' | 'toHost'
  >('/rules/explain', {
    query: ['from', 'to', 'port', 'fromHost', 'toHost'],
  }),
};

export const GrantEndpoints = {
  /**
   * Grants subjects (lib/core/grant.ts) to a worker or withdraws them, and lists those that
   * changed.
   */
  change: definePostEndpoint<
    {
      readonly host: string;
      readonly subjects: readonly string[];
      readonly action: 'add' | 'remove';
    },
    { readonly changed: readonly string[] }
  >('/grants'),
};

export interface PublishRequest {
  /** `SERVER:PORTS[/PROTOCOL]`. */
  readonly from: string;
  /** `HOST:PORTS` or `CONTAINER:PORTS`. A removal needs none. */
  readonly to?: string | undefined;
  readonly action: 'add' | 'remove';
}

export interface PublishReply {
  readonly changed: boolean;
  /** Whether the hosts concerned have confirmed that they have applied the change. */
  readonly isInForce: boolean;
  /** The result of testing the publication, or null after a confirmed removal. */
  readonly result: Problem | null;
  /** The access rule that was removed with an earlier release's publication, such as `any home:25`. */
  readonly rule: string | null;
}

export const PublicationEndpoints = {
  change: definePostEndpoint<PublishRequest, PublishReply>('/publications'),
  /** Tests the publication with this `from` in the report, or those that `weave status` covers. */
  check: definePostEndpoint<
    { readonly from?: string | undefined },
    { readonly checks: readonly Problem[] }
  >('/publications/check'),
};

export const LanRouteEndpoints = {
  list: defineGetEndpoint<readonly AdvertisedRouteInfo[]>('/routes'),
  change: definePostEndpoint<LanRouteChangeRequest, LanRouteChangeReply>('/routes'),
};

/** Body of `POST /rules`. */
export interface AllowRuleChangeRequest {
  readonly from: string;
  /** The destination, as `TO[:PORT]`. */
  readonly to: string;
  readonly action: 'add' | 'remove';
  /** Whether to report the effect of the change without applying it. */
  readonly isDryRun?: boolean | undefined;
}

export interface AllowRuleChangeReply extends AllowRuleChangeEffect {
  /** The names that were granted to the workers that run them, such as `web on server`. */
  readonly granted: readonly string[];
  /** The rule as a line of a rule file if it is newly added, and otherwise an empty list. */
  readonly added: readonly string[];
  /** The rule in the same format if it is newly removed, and otherwise an empty list. */
  readonly removed: readonly string[];
  readonly target: string;
  /**
   * All rules that apply to the destination after the change, each formatted like `web -> db
   * tcp/5432`.
   */
  readonly rules: readonly string[];
  /** The command that opens the target, if the change has left it without any client. */
  readonly openCommand: string | null;
  /** The target's ports that publications keep open to public clients, such as `tcp/25`. */
  readonly published?: readonly string[];
  /** The ends of the rule that currently match nothing, starting with its source. */
  readonly unmatched: readonly UnmatchedRule[];
}

/** Body of `POST /rules/file`. */
export interface RuleFileRequest {
  /** The content of the file. See features/access/rules/rule.ts. */
  readonly text: string;
  /**
   * `check` and `preview` both report the difference without applying it. Only `check` is allowed
   * on a worker.
   */
  readonly mode: 'check' | 'preview' | 'apply';
}

export interface RuleFileReply extends AllowRuleChangeEffect {
  /** The names that were granted to the workers that run them, such as `web on server`. */
  readonly granted: readonly string[];
  /** The rules that only the file has, formatted as lines of the file. */
  readonly added: readonly string[];
  /** The rules that the file lacks, in the same format. */
  readonly removed: readonly string[];
  /** The targets that the file does not name. They keep, or get, the rule `nobody TARGET`. */
  readonly closed: readonly string[];
  /** The number of distinct rules in the file. */
  readonly count: number;
  /** The rules in the file that currently match nothing. */
  readonly unmatched: readonly UnmatchedRule[];
}

export interface UnmatchedRule {
  /** The rule, formatted like `web -> db tcp/5432`. */
  readonly rule: string;
  /**
   * The side that matches nothing. If it is the target, the rule protects nothing. If it is the
   * source, the rule allows nothing.
   */
  readonly side: 'source' | 'target';
  /** The name or network on that side. */
  readonly endpoint: string;
  /**
   * A `stopped` endpoint was last seen on a host that no longer has it, and an `unreachable` one on
   * a host that is absent. An `unseen` one has never been seen on any member. An `untrusted` name
   * exists but is ignored.
   */
  readonly cause: 'stopped' | 'unreachable' | 'unseen' | 'untrusted';
  readonly reason: string;
  /** How to make the rule match. Present for an untrusted target or a missing Compose project. */
  readonly fix?: string;
}

/** The result of sending a local target a TCP SYN that no rule allows. */
export interface RuleTargetProbeResult {
  readonly target: string;
  readonly from: string;
  readonly to: string;
  readonly port: number;
  /** `unknown` means that the probe was not sent, or vanished without a firewall verdict. */
  readonly outcome: 'dropped' | 'accepted' | 'unknown';
}

export interface AllowRuleChangeEffect {
  /** Whether the change is signed with the CA key, in which case other hosts confirm it. */
  readonly isSigned: boolean;
  /**
   * The clients that have open TCP connections to the destination and would be blocked by the
   * change. Only connections that this host knows about are considered.
   */
  readonly deniedConnections: readonly string[];
  /**
   * The hosts that this change would restrict for the first time. A restricted host only accepts
   * overlay traffic that matches an allow rule.
   */
  readonly restrictedHosts: readonly { readonly name: string; readonly isThisHost: boolean }[];
}

/** The `weave allow` section of the report. It is present if there are rules or denials. */
export interface AllowRulesReport {
  readonly rules: readonly string[];
  /** Where each entry of `rules` comes from, such as `added by host1`. */
  readonly origins?: Readonly<Record<string, string>>;
  /** The rules that currently match nothing. It is empty until the names have been synchronised. */
  readonly unmatched: readonly UnmatchedRule[];
  /** Hosts that do not fully enforce the rules, formatted like `host4 (Weave Net 2)`. */
  readonly unenforced: readonly string[];
  /**
   * Warnings about name changes. There is one for each target that is still protected under a
   * former name, and one for each host or workload that has taken a name without getting its rules.
   */
  readonly nameWarnings?: readonly string[];
  /**
   * Traffic denied on this host in the last hour, newest first. During a packet flood, not every
   * packet is counted.
   */
  readonly denied: readonly {
    readonly text: string;
    readonly packets: number;
    /** The command that opens it. Present if this admin has refused it because it is closed. */
    readonly fix?: string;
  }[];
}

/** The argument of `weave route add` that makes a host an exit to the Internet. */
export const EXIT_ROUTE = 'default';

/** Body of `POST /routes`. */
export interface LanRouteChangeRequest {
  /** A network in CIDR notation. `add` and `remove` also take `EXIT_ROUTE`. */
  readonly network: string;
  /**
   * `add` and `remove` change this host's offer. `approve` and `revoke` change an approval.
   * `accept` and `decline` choose whether this host uses the route.
   */
  readonly action: 'add' | 'remove' | 'approve' | 'revoke' | 'accept' | 'decline';
  /**
   * The site name for `weave route add`. Gateways with the same site name are connected to the same
   * LAN, and can fail over to each other.
   */
  readonly site?: string | undefined;
  /** Whether the gateway masquerades traffic on an added route. The default is true. */
  readonly masquerade?: boolean | undefined;
  /** The gateway's nickname or peer name, for `approve` and `revoke`. */
  readonly gateway?: string | undefined;
}

export interface LanRouteChangeReply {
  /** False if the requested state already held. */
  readonly changed: boolean;
  /** Whether an approval was changed with the CA key, in which case other hosts confirm it. */
  readonly isSigned: boolean;
}

/** A gateway that offers a network, is approved for it, or both. */
export interface RouteGatewayInfo {
  /** The gateway's nickname, or its peer name if the nickname is unknown or ambiguous. */
  readonly gateway: string;
  readonly isOffered: boolean;
  /** The admin that approved the gateway, or null if the offer is waiting for approval. */
  readonly approvedBy: string | null;
}

/** The route to the overlay that a LAN needs if its gateway does not masquerade. */
export interface ReturnRoute {
  /** The gateway's nickname. */
  readonly gateway: string;
  /** The overlay's IPv4 subnets, in CIDR notation. */
  readonly subnets: readonly string[];
  /** The gateway's address on the LAN, or null if it has none. */
  readonly via: string | null;
}

/** Returns the instruction for adding a return route, as a clause to embed in a sentence. */
export function formatReturnRouteAdvice({ gateway, subnets, via }: ReturnRoute): string {
  const advice = `add a static route to ${subnets.join(' and ')} via ${via ?? gateway} on that network's router or VPN clients`;
  const command = subnets.map((subnet) => sh`ip route replace ${subnet} via ${via}`).join('; ');
  return via === null ? advice : `${advice}; on Linux, '${command}' adds it until the next reboot`;
}

/** An external network that is offered or approved, as listed by `/routes`. */
export interface AdvertisedRouteInfo {
  readonly network: string;
  /** Nicknames of the usable gateways. The first is the active gateway. */
  readonly gateways: readonly string[];
  /** The peer name of the active gateway, or null if there is none. */
  readonly activeGateway: string | null;
  /** Nicknames of the gateways that would be used, but are unreachable or have lost their LAN. */
  readonly unavailable: readonly string[];
  /** Nicknames of the gateways that are not used, because they may lead to a different LAN. */
  readonly otherSites: readonly string[];
  /** The offers and approvals for this network. It is empty if the network has no password. */
  readonly approvals: readonly RouteGatewayInfo[];
  /** One message for each host that cannot fully use the route, explaining why. */
  readonly exceptions: readonly string[];
  /** One entry for each of `gateways` that does not masquerade, in the same order. */
  readonly returnRoutes: readonly ReturnRoute[];
}

export function formatDeniedTraffic({ text, packets, fix }: AllowRulesReport['denied'][number]) {
  const advice = fix === undefined ? '' : `; closed to workers until you run '${fix}'`;
  return `${text} (${packets} ${packets === 1 ? 'packet' : 'packets'}${advice})`;
}

/** Checks the kernel's routing decision for each route to a remote LAN, and pings along it. */
export const ROUTE_CHECK_ENDPOINT = defineGetEndpoint<RouteCheckReply>('/routes/check');

interface RouteCheckReply {
  readonly checks: readonly Problem[];
}

/** The argument of `weave route use` that stops using an exit node. */
export const NO_EXIT_NODE = 'none';

interface ExitNodeRequest {
  /** The exit node's nickname or peer name, or `NO_EXIT_NODE`. */
  readonly host: string;
}

export interface ExitNodeReply {
  /** False if this host had already made the same choice. */
  readonly changed: boolean;
  /** A sentence that says where Internet traffic now goes. */
  readonly summary: string;
}

/** The endpoints of `weave route use`, which selects an exit node for Internet traffic. */
export const ExitNodeEndpoints = {
  /** Chooses this host's exit node. */
  use: definePostEndpoint<ExitNodeRequest, ExitNodeReply>('/exit-node'),
  /**
   * Checks that the kernel routes Internet traffic to the exit node, and that the exit node answers
   * DNS queries.
   */
  check: defineGetEndpoint<RouteCheckReply>('/exit-node/check'),
};

export interface ChangeConfirmations {
  /** The number of neighbours that have stored the last change that was signed on this host. */
  readonly count: number;
  /** The nicknames of the reachable hosts that have not reported the changes as in force. */
  readonly unconfirmed: readonly string[];
}
