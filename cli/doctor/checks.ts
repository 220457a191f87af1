/** Implements the `weave doctor` checks. A check that throws is reported as `UNKNOWN`. */
import {
  CONNECTION_FINDING_PREFIX,
  createFaultFinding,
  createFindingFromFaultCode,
  createOkFinding,
  createSkippedFinding,
  createWarningFinding,
  type DiagnosticFinding,
  diagnoseConnections,
  diagnoseMulticastDrops,
  findNetworkRejection,
  formatFinding,
  isHostIsolated,
} from '../../api/findings.js';
import type { RouterStatusReport } from '../../api/report.js';
import { errorText } from '../../core/errors.js';
import { DEFAULT_MESH_PORT } from '../../core/ports.js';
import {
  getTargetPortOrDefault,
  parseTargetAddress,
  parseTargetHost,
  replaceTargetPort,
} from '../../core/target-address.js';
import { CliCommandError } from '../exit.js';
import { buildFirewallProbes, diagnoseFirewallDrops } from './firewall-checks.js';
import { diagnosePathMtu } from './mtu-checks.js';
import { checkRuleTargets, diagnoseRules } from './rule-checks.js';
import type { DoctorDataSources } from './sources.js';

/**
 * A `weave doctor` check that can only be performed while a router is running.
 * @param refused The results of the firewall probe. There is one finding for each kind of traffic
 *   that the host's firewall blocks.
 */
type Check = (
  sources: DoctorDataSources,
  report: RouterStatusReport,
  refused: Promise<readonly DiagnosticFinding[]>,
) => Promise<readonly DiagnosticFinding[]>;

/** Explains why no router is running. */
function explainMissingRouter(sources: DoctorDataSources): DiagnosticFinding {
  if (sources.isMeshPortInUse()) return createFindingFromFaultCode('fault', 'router', 'port-taken');
  const last = sources.lastExitReason();
  const after = last === null ? '' : `; the last router exited because: ${last}`;
  return createFindingFromFaultCode('fault', 'router', 'no-router', { after });
}

/**
 * Reports the interfaces, firewall rules and other resources that a stopped router left on this
 * host.
 */
function checkLeftovers(sources: DoctorDataSources): DiagnosticFinding[] {
  const kinds = [...new Set(sources.leftovers().map((one) => one.replace(/:.*/s, '')))].join(', ');
  // Report leftovers as harmless. Do not advise the user to run `weave reset`, because that command
  // removes the network interface of every workload.
  return kinds === ''
    ? []
    : [
        createOkFinding(
          'leftovers',
          `a stopped router left these resources, which will be reused at the next start: ${kinds}`,
        ),
      ];
}

async function checkIpam(
  sources: DoctorDataSources,
  report: RouterStatusReport,
): Promise<readonly DiagnosticFinding[]> {
  if (report.IPAM == null || isHostIsolated(report)) return [];
  const faults = await sources.allocator();
  return faults.length > 0
    ? faults
    : [createOkFinding('addresses', 'no pending requests, no conflicts')];
}

/**
 * Checks the `weave allow` rules and IP address allocation (IPAM) for problems. Both `weave doctor`
 * and `weave status` run these checks.
 */
export async function diagnoseRulesAndIpam(
  sources: DoctorDataSources,
  report: RouterStatusReport,
): Promise<DiagnosticFinding[]> {
  return [...diagnoseRules(report), ...(await checkIpam(sources, report))];
}

/**
 * The checks that `weave doctor` performs if a router is running, keyed by name. The name is shown
 * to the user if the check cannot be run.
 */
const CHECKS: Readonly<Record<string, Check>> = {
  async bridge(sources) {
    const { exists, isUp } = sources.bridge();
    if (exists && isUp) return [createOkFinding('bridge', 'the bridge is up')];
    return [
      createFaultFinding(
        'bridge',
        `the bridge is ${exists ? 'down' : 'missing'}; the router will repair it automatically`,
      ),
    ];
  },
  async isolation(sources) {
    return (await sources.exposures())
      .filter(({ open }) => open)
      .map(({ cidr, masquerade }) =>
        createOkFinding(
          'isolation',
          `the subnet of ${cidr} is open to every machine that can route through this host; to close it, run 'weave expose ${cidr} --closed${masquerade ? '' : ' --without-masquerade'}'`,
        ),
      );
  },
  async 'packet filter'(_sources, _report, refused) {
    return (await refused).filter(({ subject }) => !subject.startsWith(CONNECTION_FINDING_PREFIX));
  },
  async router(sources, report) {
    const { NickName: nickname } = report.Router;
    // Omit the warning that this host is not a member. The 'hosts' check reports that as a fault.
    const rejection = findNetworkRejection(report);
    const warnings = (report.WeaveNet?.Warnings ?? [])
      .filter((text) => rejection === null || !text.startsWith(rejection.fault))
      .map((text) => createWarningFinding('router', text));
    const notReadyReason = await sources.notReadyReason();
    if (notReadyReason === null)
      return [createOkFinding('router', `the router on ${nickname} is ready`), ...warnings];
    // If the router is not ready because of an IP address conflict, don't report that here.
    // `checkIpam` reports the conflict together with a suggested fix.
    const isConflict = report.WeaveNet?.Ipam?.Summary.startsWith(notReadyReason.trim()) ?? false;
    return isHostIsolated(report) || isConflict
      ? warnings
      : [createFaultFinding('router', `not ready: ${notReadyReason.trim()}`), ...warnings];
  },
  async hosts(_sources, report, refused) {
    // Ignore a failure of the firewall probe here, because the 'packet filter' check reports it.
    return diagnoseConnections(report, await refused.catch(() => []));
  },
  'packet sizes': async (sources, report) => diagnosePathMtu(report, sources.bridge().mtu),
  async forwarding(sources) {
    const off = sources.hasDefaultRoute() ? sources.disabledForwardingSysctl() : null;
    return off === null
      ? []
      : [createFindingFromFaultCode('ok', 'forwarding', 'forwarding-off', { host: off })];
  },
  routes: (sources, report) => sources.routes(report),
  async multicast(_sources, report) {
    return diagnoseMulticastDrops(report);
  },
  rules: async (_sources, report) => diagnoseRules(report),
  'rule targets': checkRuleTargets,
  addresses: checkIpam,
  async 'VM ports'(sources, { WeaveNet: extras }) {
    return extras?.ExternalPorts === undefined ? [] : await sources.vmPorts();
  },
  async names(sources, { DNS: dns }) {
    if (dns == null) return [];
    try {
      await sources.askName(`doctor.${dns.Domain}`);
      return [createOkFinding('names', `the DNS server at ${dns.Address} responds`)];
    } catch (error) {
      if (!(error instanceof CliCommandError)) throw error;
      return [
        createFindingFromFaultCode('fault', 'names', 'names-silent', {
          after: `: ${error.message}`,
        }),
      ];
    }
  },
};

/**
 * Asks the router to send probe packets through the local firewall, and returns findings for the
 * dropped packets.
 */
async function probeFirewall(
  sources: DoctorDataSources,
  report: RouterStatusReport,
): Promise<readonly DiagnosticFinding[]> {
  const isGateway = sources.disabledForwardingSysctl() === null && sources.hasDefaultRoute();
  const attachments = await sources.attachments();
  const probes = buildFirewallProbes({
    report,
    attachments,
    listeningPorts: sources.listeningPorts,
    isGateway,
  });
  const verdicts = await sources.probeFirewall(probes.map(({ packet }) => packet));
  return diagnoseFirewallDrops(probes, verdicts, sources);
}

/** Checks whether a router responds on the remote host named in `weave doctor HOST`. */
async function checkPeer(
  sources: DoctorDataSources,
  name: string,
  report: RouterStatusReport | null,
): Promise<DiagnosticFinding[]> {
  const subject = `host ${name}`;
  const target = parseTargetAddress(name);
  const address = target.ip ?? (await sources.resolve(target.host)) ?? target.host;
  // A name such as host2.weave.local resolves to an overlay address. Skip the connection test for
  // such an address. Routers do not accept peer connections on overlay addresses, so the test would
  // fail even if the host is healthy.
  // A short name that does not resolve on the LAN may be the name of a member.
  const memberName = `${address.toLowerCase()}.${report?.DNS?.Domain}`;
  const members = report?.WeaveNet?.Hosts ?? [];
  if (members.some((host) => host.Address === address || host.Hostname === memberName)) {
    return [createOkFinding(subject, 'the host is a member of this network')];
  }
  const number = getTargetPortOrDefault(target, report?.Router.Port ?? DEFAULT_MESH_PORT);
  const code = await sources.probePeer(replaceTargetPort(name, number));
  if (code !== null) {
    // The advice for an unreachable host includes an `ip route get` command, which needs an IP
    // address rather than a hostname.
    const host = code === 'tcp-ehostunreach' ? address : target.host;
    return [
      createFindingFromFaultCode('fault', subject, code, { host, number, membership: 'connected' }),
    ];
  }
  const isConnected = (report?.Router.Connections ?? []).some(
    ({ Address, State }) => parseTargetHost(Address) === address && State === 'established',
  );
  return [
    isConnected || report === null
      ? createOkFinding(subject, 'a Weave router responds')
      : createFindingFromFaultCode('ok', subject, 'not-connected', { host: name }),
  ];
}

/**
 * Runs all checks and returns their findings.
 * @param peer An additional remote host to check, as `HOST[:PORT]`.
 */
export async function runDoctorChecks(
  sources: DoctorDataSources,
  peer: string | null,
  isRoot: boolean,
) {
  const findings: DiagnosticFinding[] = [];
  const skipped = new Map<string, string[]>();
  const run = async (
    subject: string,
    check: () => Promise<readonly DiagnosticFinding[]>,
  ): Promise<void> => {
    try {
      findings.push(...(await check()));
    } catch (error) {
      const reason = errorText(error);
      skipped.set(reason, [...(skipped.get(reason) ?? []), subject]);
    }
  };
  let report: RouterStatusReport | null = null;
  await run('kernel', async () =>
    sources.hasTun() ? [] : [createFindingFromFaultCode('fault', 'kernel', 'no-tun')],
  );
  await run('router', async () => {
    report = await sources.report();
    if (report !== null) return [];
    if (isRoot) await run('leftovers', async () => checkLeftovers(sources));
    return [explainMissingRouter(sources)];
  });
  if (report !== null) {
    const refused = probeFirewall(sources, report);
    refused.catch(() => {});
    for (const [subject, check] of Object.entries(CHECKS)) {
      await run(subject, () => check(sources, report as unknown as RouterStatusReport, refused));
    }
  }
  if (peer !== null) await run(`host ${peer}`, () => checkPeer(sources, peer, report));
  const skippedFindings = [...skipped].map(([reason, subject]): DiagnosticFinding => {
    const [what, why] = [subject.join(', '), `: ${reason}`];
    return isRoot
      ? createSkippedFinding(what, `not checked${why}`)
      : createFindingFromFaultCode('unknown', what, 'not-root', { after: why });
  });
  // Drop router warnings that duplicate a fault found by the checks.
  const lines = findings.flatMap((one) => (one.state === 'fault' ? [formatFinding(one)] : []));
  const isNew = ({ state, text }: DiagnosticFinding): boolean =>
    state !== 'warning' || !lines.some((line) => line.includes(text));
  return [...findings.filter(isNew), ...skippedFindings];
}
