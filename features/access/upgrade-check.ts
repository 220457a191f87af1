/**
 * Finds the live connections from workers that would be refused if this router replaced one that
 * does not close admins. It uses only the running router's API and the kernel, because this process
 * has no state yet.
 */
import type { HostContext } from '../../host/context.ts';
import type { ConnectionAttempt } from '../../host/filter/filter-rule.ts';
import { runInsideNetns } from '../../host/linux/netns-manager.ts';
import { AllowRuleEndpoints } from '../../lib/api/allow-and-route-endpoints.ts';
import type { RouterClient } from '../../lib/api/router-client.ts';
import type { RouterStatusReport } from '../../lib/api/status-report.ts';
import { EXTERNAL_ADDRESS_ID, isContainerId } from '../../lib/core/containers.ts';
import { stripDnsDomain } from '../../lib/core/domain-name.ts';
import { EVERY_SUBJECT } from '../../lib/core/grant.ts';
import { readOrNull } from '../../lib/core/io/tolerant-read.ts';
import {
  type Cidr,
  cidrContains,
  formatCidr,
  type Ip,
  isIpv6,
  parseCidr,
  parseIp,
  parseIpOrNull,
  toHostCidr,
} from '../../lib/core/ip.ts';
import { toIpv4 } from '../../lib/core/numeric-ipv4.ts';
import { joinLabels } from '../../lib/core/untrusted-text.ts';
import { Conntrack } from '../../lib/sys/netlink/conntrack.ts';
import { isVmId } from '../../workloads/vms/vm-registry.ts';
import { PROTOCOL_NUMBERS } from './guards/openings.ts';
import { listIncomingTcpConnections } from './rules/incoming-connections.ts';
import { type AllowRule, FLAT_RULE, formatAllowCommand, formatAllowRule } from './rules/rule.ts';

const MAX_NAMED_CONNECTIONS = 10;

/** Returns a message with the commands that keep those connections, or null if there are none. */
export async function findCutConnections(
  context: Pick<HostContext, 'host' | 'hostDeps'>,
  running: Pick<RouterClient, 'report' | 'call'>,
): Promise<string | null> {
  const report = await running.report().catch(() => null);
  if (report === null || !willClose(report)) return null;
  const { ipv6Mapping } = context.hostDeps;
  const toIpv4Form = (address: Ip): Ip => ipv6Mapping.toIpv4(address) ?? address;
  const networks = (report.docker?.networks ?? []).filter(({ isClosed }) => isClosed);
  const live = new Map<string, ConnectionAttempt & { rule: AllowRule }>();
  for (const found of await listLiveConnections(context, listVmCidrs(report))) {
    const attempt = { ...found, from: toIpv4Form(found.from), to: toIpv4Form(found.to) };
    const isGranted = networks.some(({ subnet }) => cidrContains(parseCidr(subnet), attempt.to));
    if (isGranted || attempt.from === attempt.to || findHost(attempt.from, report) === null)
      continue;
    const rule = toRule(attempt, report);
    live.set(formatAllowRule(rule), { ...attempt, rule });
  }
  const workers = listWorkers(report);
  const cut = [];
  for (const each of live.values()) {
    const isFromWorker = workers.includes(findHost(each.from, report) ?? '');
    if (isFromWorker && !isHostDns(each, report) && !(await hasRules(each, running)))
      cut.push(each.rule);
  }
  if (cut.length === 0) return null;
  // A target's first rule also closes it to its other clients, so those need rules too.
  const targets = new Set(cut.map(({ to }) => to));
  const needed = [...live.values()].filter((each) => !isHostDns(each, report));
  const commands = [...needed.map(({ rule }) => rule), ...listPublicationRules(report)]
    .filter(({ to }) => targets.has(to))
    .map((rule) => formatAllowCommand(rule, report.dns?.domain ?? '', '--yes'));
  const listed = joinLabels(cut.map(formatAllowRule), MAX_NAMED_CONNECTIONS);
  const keep = [...new Set(commands)].join(' && ');
  return `this version closes an admin to workers, which would cut these live connections: ${listed}. To keep them, run '${keep}' on this host. To keep every connection open as it is now, run '${formatAllowCommand(FLAT_RULE, '')}' instead. Then upgrade again`;
}

function willClose(report: RouterStatusReport): boolean {
  const isOpen = report.closedAdmins === undefined && !report.podNetwork;
  const isFlat = report.rules?.rules.includes(formatAllowRule(FLAT_RULE)) === true;
  const workers = listWorkers(report);
  return isOpen && !isFlat && workers.length > 0 && !workers.includes(report.localPeer);
}

const listWorkers = ({ members }: RouterStatusReport): string[] =>
  (members?.hosts ?? []).flatMap(({ peer, role, grants = [] }) =>
    role === 'worker' && !grants.includes(EVERY_SUBJECT) ? peer : [],
  );

/**
 * Lists the connections to this host's and its workloads' overlay addresses. Conntrack adds UDP,
 * Docker's published ports and TCP connections that have just ended, but sees bridged traffic only
 * with br_netfilter.
 */
async function listLiveConnections(
  { host, hostDeps: { netns, ipv6Mapping } }: Pick<HostContext, 'host' | 'hostDeps'>,
  vms: readonly Cidr[],
): Promise<ConnectionAttempt[]> {
  const attachments = await host.attachments();
  const cidrs = [await host.bridgeState(), ...attachments].flatMap(({ cidrs }) =>
    cidrs.map(parseCidr),
  );
  const local = new Set(ipv6Mapping.withDerived([...cidrs, ...vms]).map(({ address }) => address));
  const accepted = [null, ...attachments.map(({ netnsPath }) => netnsPath)]
    .flatMap((path) => listIncomingTcpConnections(path, netns))
    .map((connection) => ({ ...connection, protocol: 'TCP' as const }));
  const tracked = (readOrNull(() => runInsideNetns(netns.host, listTracked)) ?? []).flatMap(
    (connection) =>
      (['TCP', 'UDP', 'SCTP'] as const)
        .filter((protocol) => PROTOCOL_NUMBERS[protocol] === connection.protocol)
        .map((protocol) => ({ ...connection, protocol })),
  );
  return [...accepted, ...tracked].filter(({ to }) => local.has(to));
}

const listVmCidrs = ({ dns, localPeer }: RouterStatusReport): Cidr[] =>
  (dns?.entries ?? [])
    .filter(({ origin, containerId }) => origin === localPeer && isVmId(containerId))
    .flatMap(({ address }) => parseIpOrNull(address) ?? [])
    .map((address) => toHostCidr(address));

function listTracked() {
  using conntrack = new Conntrack();
  return conntrack.listConnections();
}

/** Returns the peer name of the host that has an address, or of the gateway that leads to it. */
function findHost(address: Ip, report: RouterStatusReport): string | null {
  const named = listRecords(address, report).find(
    ({ containerId }) => containerId !== EXTERNAL_ADDRESS_ID,
  );
  const route = report.routes?.find(({ network }) => cidrContains(parseCidr(network), address));
  const range = report.ipam?.entries.find(({ token, size }) => {
    const offset = isIpv6(address) ? -1 : toIpv4(address) - toIpv4(parseIp(token));
    return offset >= 0 && offset < size;
  });
  return named?.origin ?? route?.activeGateway ?? range?.peer ?? null;
}

const listRecords = (address: Ip, { dns }: RouterStatusReport) =>
  (dns?.entries ?? []).filter((entry) => entry.address === address && entry.tombstone === 0);

function toRule({ from, to, protocol, port }: ConnectionAttempt, report: RouterStatusReport) {
  const toEndpoint = (address: Ip): string => {
    const records = listRecords(address, report).filter(({ containerId }) => !isVmId(containerId));
    const { replica } =
      report.containers?.find(({ id }) => records.some((each) => each.containerId === id)) ?? {};
    const names = records
      .map(({ hostname, containerId }) => ({
        name: stripDnsDomain(hostname, report.dns?.domain ?? ''),
        containerId,
      }))
      .filter(
        ({ name, containerId }) => !(isContainerId(containerId) && containerId.startsWith(name)),
      )
      .map(({ name }) => name);
    const service = names.find((name) => name === `${replica?.service}.${replica?.project}`);
    return service ?? names[0] ?? formatCidr(toHostCidr(address));
  };
  return {
    from: toEndpoint(from),
    to: toEndpoint(to),
    ports: { protocol, first: port, last: port },
  };
}

const isHostDns = ({ to, port }: ConnectionAttempt, { hosts = [] }: RouterStatusReport): boolean =>
  port === 53 && hosts.some(({ address }) => address === to);

/** Returns whether rules protect the target. They decide about its connections as before. */
async function hasRules(
  { from, to, protocol, port }: ConnectionAttempt,
  running: Pick<RouterClient, 'call'>,
): Promise<boolean> {
  const query = { from, to, port: `${port}/${protocol}` };
  const reply = await running.call(AllowRuleEndpoints.explain, query).catch(() => null);
  return reply?.allowed === false || reply?.lines[0]?.startsWith('allowed by the rule') === true;
}

const listPublicationRules = (report: RouterStatusReport): AllowRule[] =>
  (report.publications ?? [])
    .filter(({ target }) => target === report.localPeer)
    .map(({ protocol, first, last, targetPort }) => ({
      from: 'any',
      to: report.nickname,
      ports: {
        protocol: protocol === 'tcp' ? 'TCP' : 'UDP',
        first: targetPort,
        last: targetPort + last - first,
      },
    }));
