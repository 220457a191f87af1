/** `weave trace SRC DST` shows a packet's path through the mesh, and whether policies allow it. */

import {
  type AdvertisedRouteInfo,
  AllowRuleEndpoints,
  LanRouteEndpoints,
  PublicationEndpoints,
} from '../../lib/api/allow-and-route-endpoints.ts';
import {
  type Delivery,
  PolicyEndpoints,
  type PolicyExplanationReply,
  type PortSpec,
  parsePort,
} from '../../lib/api/network-policy-endpoints.ts';
import { FirewallProbeEndpoints, PING_ENDPOINT } from '../../lib/api/probe-endpoints.ts';
import { isFeatureDisabledError } from '../../lib/api/router-client.ts';
import type { RouterStatusReport } from '../../lib/api/status-report.ts';
import { ApiResponseError, RouterUnreachableError } from '../../lib/api/transport.ts';
import {
  type WorkloadAttachmentInfo,
  WorkloadEndpoints,
} from '../../lib/api/workload-endpoints.ts';
import { cidrContains, isIpv6, parseCidr, parseIp } from '../../lib/core/ip.ts';
import { createSkippedCheck, type Problem } from '../../lib/core/problem.ts';
import {
  formatHostLabel,
  NAME_LOOKUP_API_ENDPOINT,
  type ResolvedEndpoint,
} from '../../lib/health/find-endpoint.ts';
import {
  describeAbsentHost,
  describeAbsentHosts,
  listAbsentHosts,
} from '../../lib/health/host-health.ts';
import { appendHostProblem, formatProblemLines } from '../../lib/health/problem-list.ts';
import { chooseSharedSubnet } from '../../lib/health/shared-subnets.ts';
import { optional, required } from '../argument-types.ts';
import { assertOnOverlay } from '../assert-on-overlay.ts';
import { askOtherHosts, checkLiveness } from '../check-peer-liveness.ts';
import {
  type CommandContext,
  defineCommand,
  EXIT_CODES,
  printResult,
} from '../command-interface.ts';
import { describeClosedPort } from '../describe-closed-port.ts';
import { describeReplicas } from '../describe-replicas.ts';
import {
  buildTraceProbe,
  diagnoseFirewallDrops,
  type TracedFlow,
} from '../doctor/firewall-checks.ts';
import { buildPathHops, describeLink, describeRelays, findMeshRoute } from '../mesh-path.ts';

const DEFAULT_PORT = 443;

export const trace = defineCommand({
  command: 'trace <SOURCE> <DESTINATION> [PORT]',
  describe: 'show the path between two workloads or hosts, and the policies that apply to it',
  builder: (yargs) =>
    yargs
      .positional(
        'SOURCE',
        required(
          'a host, an overlay address, a workload, a pod (NAMESPACE/NAME), a DNS name, or "any" for a client of a published port',
        ),
      )
      .positional('DESTINATION', required('the destination, in the same forms'))
      .positional('PORT', optional(`PORT[/tcp|udp|sctp] (default: ${DEFAULT_PORT})`)),
  async handler({ context, setExitCode, SOURCE: from, DESTINATION: to, PORT: given = '' }) {
    const port = given || `${DEFAULT_PORT}`;
    const wanted = parsePort(port);
    const { router } = context;
    await Promise.all([checkLiveness(context), askOtherHosts(context)]);
    if (from === 'any') {
      setExitCode(
        (await tracePublication(to, wanted, context)) ? EXIT_CODES.ok : EXIT_CODES.failed,
      );
      return;
    }
    const [report, { attachments }] = await Promise.all([
      router.report(),
      router.call(WorkloadEndpoints.attachments, {}),
    ]);
    const hasRoutes = report.lanRoutes !== undefined;
    const routes = hasRoutes ? await router.call(LanRouteEndpoints.list, {}) : [];
    const network = { report, attachments, routes };
    const inCluster = await explainInCluster({ from, to, port }, report, context);
    // A node's address on the underlay cannot be probed, but its name identifies its router.
    const start = inCluster?.sourceNode ?? from;
    if (inCluster?.delivery !== undefined) {
      const isOk = await traceDelivery(start, inCluster, inCluster.delivery, network, context);
      setExitCode(isOk ? EXIT_CODES.ok : EXIT_CODES.failed);
      return;
    }
    const { text, lost, mismatch, path } = await tracePath(start, to, network, context);
    const { source, destination } = path;
    const hasHost = source.address === null || destination.address === null;
    // Network policies never deny a connection between nodes, but access rules can.
    const isUpToRules =
      source.address === null && destination.address === null && inCluster?.allowed;
    // The names of an absent host no longer resolve, so no rule would seem to apply to them.
    const policies =
      lost !== undefined
        ? notChecked(describeAbsentHosts([lost]))
        : inCluster !== null && hasHost && !isUpToRules
          ? inCluster
          : await explainPolicies(source, destination, port, report, context);
    const flow = { source, destination, port: wanted, report, attachments };
    // Without a shared subnet, the probe would blame this host's routes.
    const refusals = mismatch === null ? await probeFirewall(flow, context) : [];
    const firewall = refusals.map(({ subject, severity, message: sentence, fix }) =>
      severity === 'unknown'
        ? `${subject}: ${sentence}\n`
        : `FAULT: ${sentence}\n${fix === null ? '' : `  -> ${fix.text}\n`}`,
    );
    const isRefused = refusals.some(({ severity }) => severity !== 'unknown');
    // A publication's check sends the user here for the firewall's rule.
    const published = isRefused ? null : describeClosedPort(flow);
    const result = { ...path, fault: path.fault ?? published, policies, refusals };
    if (published !== null) firewall.push(`FAULT: ${published}\n`);
    printResult(context, [text, formatPolicies(policies), ...firewall].join(''), result);
    // Without a port, the question is about the path, and a closed admin is no fault of that.
    const isDenied = policies.allowed === false && (given !== '' || !policies.isClosedAdmin);
    const isAllowed = result.fault === null && !isDenied;
    setExitCode(isAllowed && !isRefused ? EXIT_CODES.ok : EXIT_CODES.failed);
  },
});

/** Prints the test of a server's published port. Returns whether it has passed. */
async function tracePublication(
  server: string,
  { number, protocol }: PortSpec,
  context: CommandContext,
): Promise<boolean> {
  const { router } = context;
  const { publications = [] } = await router.report();
  const { from } =
    publications.find(
      (each) =>
        [each.from.replace(/:[^:]+$/, ''), each.address, each.server].includes(server) &&
        each.protocol === protocol.toLowerCase() &&
        each.first <= (number ?? 0) &&
        (number ?? 0) <= each.last,
    ) ?? {};
  const { checks = [] } = from ? await router.call(PublicationEndpoints.check, { from }) : {};
  const lines = checks.flatMap((check) => formatProblemLines(check));
  const text =
    lines.join('\n') || `FAULT: ${server} does not publish that port; see 'weave publish'`;
  printResult(context, `${text}\n`, { checks });
  return checks[0]?.severity === 'ok';
}

const formatPolicies = ({ lines }: PolicyExplanationReply): string =>
  `Policies: ${lines.join('\n  ')}\n`;

interface Network {
  readonly report: RouterStatusReport;
  readonly attachments: readonly WorkloadAttachmentInfo[];
  readonly routes: readonly AdvertisedRouteInfo[];
}

/**
 * Asks a Kubernetes node's policy controller about a connection. Returns null on other hosts, if
 * network policies are disabled, and if the controller does not know one of the ends.
 */
async function explainInCluster(
  query: { readonly from: string; readonly to: string; readonly port: string },
  report: RouterStatusReport,
  { router }: CommandContext,
): Promise<PolicyExplanationReply | null> {
  if (report.podNetwork == null) return null;
  try {
    return await router.call(PolicyEndpoints.explain, query);
  } catch (error) {
    if (error instanceof ApiResponseError) return null;
    throw error;
  }
}

/**
 * Prints the trace to a Service or to a node's address, with the path to each backend pod. Returns
 * false if the connection or any of the backends is denied or unreachable.
 */
async function traceDelivery(
  from: string,
  policies: PolicyExplanationReply,
  { viaNode, backends }: Delivery,
  network: Network,
  context: CommandContext,
): Promise<boolean> {
  const traces = [];
  for (const pod of new Set(backends.flatMap((backend) => backend.pod ?? []))) {
    traces.push(await tracePath(viaNode ?? from, pod, network, context));
  }
  const paths = traces.map(({ path }) => path);
  const text = [
    viaNode === null ? '' : `Path: not checked from ${from} to ${viaNode}'s own address\n`,
    ...traces.map((traced) => traced.text),
    backends.some(({ pod }) => pod === null)
      ? 'Path: not checked for backends outside the pod network\n'
      : '',
    formatPolicies(policies),
    // The firewall probe imitates neither translated packets nor packets on the underlay.
    "packet filter: not checked, including kube-proxy's rules\n",
  ];
  printResult(context, text.join(''), { paths, policies });
  const isDenied = [policies, ...backends].some(({ allowed }) => allowed === false);
  return !isDenied && paths.every(({ fault }) => fault === null);
}

/** Resolves and locates two ends, and describes the path between them through the mesh. */
async function tracePath(
  from: string,
  to: string,
  { report, attachments, routes }: Network,
  context: CommandContext,
) {
  const { router } = context;
  const first = await router.call(NAME_LOOKUP_API_ENDPOINT, { name: from });
  // A short name means what it would mean to the source.
  const query = { name: to, ...(first.project && { project: first.project }) };
  const second = await router.call(NAME_LOOKUP_API_ENDPOINT, query);
  const isRouted = [first, second].some((end) => findRoutesTo(end, routes).length > 0);
  const { mismatch, ...ends } = isRouted
    ? { source: first, destination: second, mismatch: null }
    : chooseSharedSubnet(first, second, report, attachments);
  const source = await locate(ends.source, [], report, context);
  const destination = await locate(ends.destination, routes, report, context);
  const hops =
    source.peer === null || destination.peer === null
      ? null
      : findMeshRoute(source.peer, destination.peer, report);
  const legs = hops === null ? [] : buildPathHops(hops, report);
  const relays = hops === null ? null : describeRelays(hops, report);
  const absent = listAbsentHosts(report);
  const lost = absent.find(({ peer }) => peer === source.peer || peer === destination.peer);
  const name = (peer: string | null): string =>
    peer === null ? 'an unknown host' : formatHostLabel(peer, report);
  const unlocated = [source, destination].filter(({ peer }) => peer === null);
  const missing = unlocated.filter(({ address }) => address === null || !isIpv6(parseIp(address)));
  const isPathUnchecked = missing.length < unlocated.length;
  const hint = absent.length === 0 ? '' : `; ${describeAbsentHosts(absent)}`;
  const fault =
    lost !== undefined
      ? appendHostProblem(`no route to ${describeAbsentHost(lost)}`, lost.peer, report)
      : missing.length > 0
        ? `no reply from ${missing.map(({ label }) => label).join(' and ')}${hint}`
        : hops === null && !isPathUnchecked
          ? `no route from ${name(source.peer)} to ${name(destination.peer)}; run 'weave status peers' to list connections, and 'weave doctor' to diagnose missing ones`
          : mismatch && `${mismatch.message}\n  -> ${mismatch.fix}`;
  const line = ({ label, address, peer }: ResolvedEndpoint): string =>
    address === null ? `${label}\n` : `${label} on ${name(peer)}\n`;
  const text = [
    describeReplicas(source, report),
    describeReplicas(destination, report),
    line(source),
    ...legs.map(({ to: next, details, claim }) => {
      const more = details === null ? ` (run 'weave trace' on ${name(next)})` : '';
      return `  -> ${name(next)}: ${describeLink(details, claim)}${more}\n`;
    }),
    ...(relays === null ? [] : [`  ${relays}\n`]),
    ...(hops?.length === 1 ? ['  via the local bridge, not encrypted\n'] : []),
    line(destination),
    ...(fault === null ? [] : [`FAULT: ${fault}\n`]),
    ...(isPathUnchecked
      ? ['Path: not checked, because the router probes only IPv4 addresses\n']
      : []),
  ];
  const path = { source, destination, hops, legs, relays, fault };
  return { text: text.join(''), lost, mismatch, path };
}

/** Returns the advertised networks that contain an end's address, most specific first. */
const findRoutesTo = ({ address }: ResolvedEndpoint, routes: readonly AdvertisedRouteInfo[]) =>
  routes
    .map(({ network, activeGateway }) => ({ cidr: parseCidr(network), activeGateway }))
    .filter(({ cidr }) => address !== null && cidrContains(cidr, parseIp(address)))
    .sort((a, b) => b.cidr.prefixLength - a.cidr.prefixLength);

/**
 * Finds out which host one end of the path is on. An IPv4 overlay address is pinged,
 * and the reply identifies the host. Without a reply, `peer` is null, unless the host is absent.
 * @param advertised The networks whose addresses count as being on their gateway.
 */
async function locate(
  found: ResolvedEndpoint,
  advertised: readonly AdvertisedRouteInfo[],
  report: RouterStatusReport,
  context: CommandContext,
): Promise<ResolvedEndpoint> {
  const { router } = context;
  if (found.address === null) return found;
  const address = parseIp(found.address);
  const routes = findRoutesTo(found, advertised);
  const route = routes.find(({ activeGateway }) => activeGateway !== null);
  if (route !== undefined) return { ...found, peer: route.activeGateway };
  if (isIpv6(address) || (found.peer !== null && found.peer !== report.localPeer)) return found;
  if (routes.length === 0) await assertOnOverlay(found, report, context);
  const { peer, milliseconds } = await router.call(PING_ENDPOINT, { address: found.address });
  return { ...found, peer: milliseconds === null ? null : (found.peer ?? peer) };
}

/**
 * Checks whether this host's firewall would drop the packet that `weave trace` is asked about. The
 * check only applies if the packet's source or destination is on this host.
 */
async function probeFirewall(
  {
    port,
    report,
    attachments,
    ...ends
  }: Pick<TracedFlow, 'source' | 'destination'> &
    Omit<Network, 'routes'> & { readonly port: PortSpec },
  { router, host }: CommandContext,
): Promise<readonly Problem[]> {
  const protocol = ({ TCP: 'tcp', UDP: 'udp', SCTP: null } as const)[port.protocol];
  if (protocol === null || port.number === null) return [];
  const packet = { ...ends, protocol, port: port.number };
  const trial = buildTraceProbe(packet, report.localPeer, attachments);
  if (trial === null) return [];
  try {
    const { verdicts } = await router.call(FirewallProbeEndpoints.probe, {
      packets: [trial.packet],
    });
    return diagnoseFirewallDrops([trial], verdicts, host.inspector);
  } catch (error) {
    // The router refuses the firewall probe if the caller is not root or the kernel lacks support.
    // Report the check as skipped in that case.
    if (error instanceof ApiResponseError)
      return [createSkippedCheck('packet filter', `not checked: ${error.message}`)];
    throw error;
  }
}

const notChecked = (reason: string): PolicyExplanationReply => ({
  allowed: null,
  lines: [`not checked, because ${reason}`],
});

/**
 * Asks the router whether the `weave allow` rules or Kubernetes network policies allow the
 * connection.
 */
async function explainPolicies(
  source: ResolvedEndpoint,
  destination: ResolvedEndpoint,
  port: string,
  report: RouterStatusReport,
  { router }: CommandContext,
): Promise<PolicyExplanationReply> {
  const from = source.address ?? source.peer ?? '';
  const to = destination.address ?? destination.peer ?? '';
  const hasRules = !report.dns && report.rules !== undefined;
  const isBetweenHosts = source.address === null && destination.address === null;
  try {
    if (isBetweenHosts || report.podNetwork == null) {
      const byRules = await router.call(AllowRuleEndpoints.explain, {
        from,
        to,
        port,
        fromHost: source.peer ?? '',
        toHost: destination.peer ?? '',
      });
      // A missing grant and a closed admin are explained even without rules.
      if (byRules !== null) return byRules;
      if (hasRules) return notChecked('DNS is disabled on this host, and access rules need it');
    }
    if (isBetweenHosts)
      return { allowed: true, lines: ['none, because there are no access rules'] };
    if (source.address === null || destination.address === null) {
      // This call throws if network policies are disabled.
      await router.call(PolicyEndpoints.report, {});
      return notChecked('network policies can only be explained between workloads');
    }
    return await router.call(PolicyEndpoints.explain, {
      from: source.address,
      to: destination.address,
      port,
    });
  } catch (error) {
    if (isFeatureDisabledError(error)) return { allowed: null, lines: ['none on this host'] };
    if (error instanceof RouterUnreachableError || error instanceof ApiResponseError) {
      return { allowed: null, lines: [`unknown: ${error.message.trim()}`] };
    }
    throw error;
  }
}
