/**
 * Implements `weave doctor`, which adds the results of its probes to the router's list of problems.
 * A check that throws is reported as `UNKNOWN`.
 */

import {
  formatDeniedTraffic,
  type RuleTargetProbeResult,
} from '../../lib/api/allow-and-route-endpoints.ts';
import { formatOpenSubnet } from '../../lib/api/overview-format.ts';
import type { RouterStatusReport } from '../../lib/api/status-report.ts';
import { RouterUnreachableError } from '../../lib/api/transport.ts';
import { errorText } from '../../lib/core/errors.ts';
import { isPrivateAddress, parseEndpoint } from '../../lib/core/ip.ts';
import {
  formatTargetArgument,
  getTargetPortOrDefault,
  parseTargetAddress,
  parseTargetHost,
  replaceTargetPort,
} from '../../lib/core/peer-target-address.ts';
import { adviseOnPod, chooseAdvice } from '../../lib/core/pod-advice.ts';
import {
  areaOf,
  createPassedCheck,
  createSkippedCheck,
  fixByCommand,
  type Problem,
  removeDuplicateProblems,
} from '../../lib/core/problem.ts';
import { CONFIG_INVALID } from '../../lib/core/problems.ts';
import { sh } from '../../lib/core/shell.ts';
import { joinLabels } from '../../lib/core/untrusted-text.ts';
import { explainConnectionError, getPeerUdpPort } from '../../lib/health/connection-problems.ts';
import {
  ABSENT_STATES,
  assessHostHealth,
  countHosts,
  HOST_AREA,
} from '../../lib/health/host-health.ts';
import {
  explainNotReady,
  isCutOff,
  mayLeaveTargetOpen,
  problemsOf,
} from '../../lib/health/problem-list.ts';
import { RULE_BYPASSED } from '../../lib/health/problems.ts';
import { CliCommandError } from '../command-interface.ts';
import type { DoctorDataSources } from './data-sources.ts';
import {
  buildFirewallProbes,
  diagnoseFirewallDrops,
  formatForwardingCommand,
  isAwaitingFirstPeer,
  JOIN_AREA,
} from './firewall-checks.ts';
import { NO_ROUTER, SELF_TEST_FAILED, SINGLE_PUBLIC_HOST } from './problems.ts';

/** Maximum number of entries of one kind. `weave allow` prints the full lists. */
const MAX_SHOWN = 5;

/** A `weave doctor` check that can only be performed while a router is running. */
type Check = (
  sources: DoctorDataSources,
  report: RouterStatusReport,
) => Promise<readonly Problem[]>;

/** Checks the configuration file, which a running router may not have read since it was edited. */
async function checkConfigFile(sources: DoctorDataSources): Promise<Problem[]> {
  const errors = await sources.configErrors();
  if (errors === null) return [];
  return [
    CONFIG_INVALID.create('configuration', `the next start of the router will fail: ${errors}`),
  ];
}

const explainHungRouter = ({ message }: RouterUnreachableError, port: number): Problem =>
  SELF_TEST_FAILED.create(
    'router',
    `the router is running, but does not respond: ${message}`,
    chooseAdvice(
      `if this persists, find its process with '${sh`ss -lntup sport = :${port}`}', kill it, and run 'weave launch' unless systemd restarts it`,
      adviseOnPod(),
    ),
  );

/** Explains why no router is running. */
function explainMissingRouter(sources: DoctorDataSources, isConfigInvalid: boolean): Problem {
  const text = 'no router is running on this host';
  const port = sources.configuredPort();
  if (sources.isPortInUse(port)) {
    return NO_ROUTER.create(
      'router',
      `${text}, and another program is using port ${port}`,
      chooseAdvice(
        `find the process with '${sh`ss -lntup sport = :${port}`}' and stop it, or run 'weave launch --port PORT' on all hosts`,
        adviseOnPod(),
      ),
    );
  }
  const last = sources.lastExitReason();
  if (last === null && !isConfigInvalid)
    return NO_ROUTER.create('router', text, chooseAdvice(fixByCommand('weave launch'), undefined));
  const message = last === null ? text : `${text}; the last router exited because: ${last}`;
  return NO_ROUTER.create('router', message);
}

/**
 * Reports the interfaces, firewall rules and other resources that a stopped router left on this
 * host.
 */
function checkLeftovers(sources: DoctorDataSources): Problem[] {
  const kinds = [
    ...new Set(sources.leftovers().map((leftover) => leftover.replace(/:.*/s, ''))),
  ].join(', ');
  // Report leftovers as harmless. Do not advise the user to run `weave reset`, because that command
  // removes the network interface of every workload.
  return kinds === ''
    ? []
    : [
        createPassedCheck(
          'leftovers',
          `a stopped router left these resources, which will be reused at the next start: ${kinds}`,
        ),
      ];
}

/** Counts the connected hosts, even those with a warning, and names the expected absences. */
function describeHealthyHosts(report: RouterStatusReport): Problem[] {
  if (problemsOf(report).some(({ code }) => code === 'not-a-member')) return [];
  const [, ...others] = assessHostHealth(report);
  if (others.length === 0)
    return [createPassedCheck('hosts', "no other hosts yet; run 'weave join-token' to add one")];
  const healthy = others.filter(({ problem }) => problem === null);
  const stopped = healthy.filter(({ state }) => state === 'stopped');
  const absent = healthy.filter(({ state }) => state === 'absent');
  const connected = others.filter(({ state }) => !ABSENT_STATES.includes(state)).length;
  const relayed = others.filter(({ state }) => state === 'relayed').length;
  const how =
    relayed === 0 ? '' : `, ${relayed} relayed; run 'weave status connections' to see why`;
  const summary = `${connected} of ${countHosts(others)} other hosts are connected${how}`;
  return [
    ...(connected === 0 ? [] : [createPassedCheck('hosts', summary)]),
    ...stopped.map(({ nickname }) => createPassedCheck(`${HOST_AREA}/${nickname}`, STOPPED)),
    ...absent.map(({ nickname }) => createPassedCheck(`${HOST_AREA}/${nickname}`, ABSENT)),
  ];
}

/**
 * Reports that other sites connect to only one host, although a second host shares its private
 * network. 192.168.0.0/16 is taken to be a home, whose hosts share one public address.
 */
function describeSinglePublicHost(report: RouterStatusReport): Problem[] {
  const links = report.peers.flatMap((from) =>
    from.connections.flatMap((to) => {
      const ip = parseEndpoint(to.address)?.ip;
      return ip === undefined ? [] : { from, to, isPublic: !isPrivateAddress(ip) };
    }),
  );
  const dialled = links.filter(({ to, isPublic }) => isPublic && to.outbound);
  const [first] = dialled;
  if (first === undefined || dialled.some(({ to }) => to.peer !== first.to.peer)) return [];
  const outside = new Set(dialled.map(({ from }) => from.name));
  const spare = links.find(
    ({ from, to, isPublic }) => !isPublic && to.peer === first.to.peer && !outside.has(from.name),
  );
  if (spare === undefined || spare.to.address.startsWith('192.168.')) return [];
  return [
    SINGLE_PUBLIC_HOST.create(
      'redundancy',
      `the network depends on one host, ${first.to.nickname}, because no other is reached at a public address`,
      `if ${spare.from.nickname} has one, open the router's TCP and UDP port there, run 'read address && weave connect $address' on ${first.from.nickname}, and type the address`,
    ),
  ];
}

const STOPPED = 'the router on that host was stopped';
const ABSENT = 'this ephemeral host is absent, and will be removed unless it returns';

/**
 * The checks that `weave doctor` performs if a router is running, keyed by name. The name is shown
 * to the user if the check cannot be run.
 */
const CHECKS: Readonly<Record<string, Check>> = {
  async bridge(sources) {
    const { exists, isUp } = sources.bridge();
    if (exists && isUp) return [createPassedCheck('bridge', 'the bridge is up')];
    return [
      SELF_TEST_FAILED.create(
        'bridge',
        `the bridge is ${exists ? 'down' : 'missing'}; the router will repair it automatically`,
      ),
    ];
  },
  async isolation(sources) {
    return (await sources.exposures())
      .filter(({ open }) => open)
      .map(({ cidr, masquerade }) =>
        createPassedCheck(
          'isolation',
          `${formatOpenSubnet(cidr)}; to close it, run '${sh`weave expose ${[cidr, '--closed', ...(masquerade ? [] : ['--without-masquerade'])]}`}'`,
        ),
      );
  },
  'packet filter': probeFirewall,
  async router(sources, report) {
    const reason = await sources.notReadyReason();
    if (reason === null)
      return [createPassedCheck('router', `the router on ${report.nickname} is ready`)];
    // The router lists the cause, unless only this probe has revealed it.
    return problemsOf(report)[0]?.severity === 'fault' ? [] : [explainNotReady(reason)];
  },
  hosts: async (_sources, report) => describeHealthyHosts(report),
  redundancy: async (_sources, report) => describeSinglePublicHost(report),
  async forwarding(sources, report) {
    if (problemsOf(report).some((problem) => areaOf(problem) === 'forwarding')) return [];
    const off = sources.hasDefaultRoute() ? sources.disabledForwardingSysctl() : null;
    if (off === null) return [];
    const text =
      'IP forwarding is disabled, so workloads cannot reach other networks through this host';
    const fix = `if they need to, and this host may route between all its networks, run '${formatForwardingCommand(off)}'`;
    return [createPassedCheck('forwarding', text, fix)];
  },
  routes: (sources, report) => sources.routes(report),
  publications: async (sources, { publications }) => (publications ? sources.publications() : []),
  rules: async (_sources, report) => describeRules(report),
  'rule targets': checkRuleTargets,
  async addresses(_sources, report) {
    // The list omits the allocator's problems while this host is cut off from the others.
    const problems = problemsOf(report);
    const pending = [report.ipam?.pendingAllocates ?? [], report.ipam?.pendingClaims ?? []].flat();
    const isInDoubt =
      pending.length > 0 ||
      isCutOff(report) ||
      problems.some((problem) => areaOf(problem) === 'addresses');
    return report.ipam == null || isInDoubt
      ? []
      : [createPassedCheck('addresses', 'no pending requests, no conflicts')];
  },
  async 'VM ports'(sources, report) {
    return report.externalPorts === undefined ? [] : await sources.vmPorts();
  },
  async names(sources, { dns }) {
    if (dns == null) return [];
    try {
      await sources.queryDns(`doctor.${dns.domain}`);
      const text = `the DNS server at ${dns.address} responds`;
      if (sources.usesSystemdResolved()) return [createPassedCheck('names', text)];
      return [
        createPassedCheck(
          'names',
          `${text}, but this host's own programs are not set up to resolve workload names`,
          'if they need to, use systemd-resolved, unless your resolver already forwards the domain to the router',
        ),
      ];
    } catch (error) {
      if (!(error instanceof CliCommandError)) throw error;
      return [
        SELF_TEST_FAILED.create(
          'names',
          `workload names cannot be resolved: ${error.message}`,
          "see 'weave status dns' and the router's log",
        ),
      ];
    }
  },
};

/** The ports of the API server and the kubelet, which the pod network has to reach. */
const KUBERNETES_PORTS = ['6443', '10250'];

/**
 * Asks the router to send probe packets through the local firewall, and returns a problem for each
 * kind of traffic that is dropped.
 */
async function probeFirewall(
  sources: DoctorDataSources,
  report: RouterStatusReport,
): Promise<readonly Problem[]> {
  const isGateway = sources.disabledForwardingSysctl() === null && sources.hasDefaultRoute();
  const attachments = await sources.attachments();
  const probes = buildFirewallProbes({
    report,
    attachments,
    listeningPorts: (family) =>
      sources.listeningPorts(family).filter((port) => port !== report.port),
    isGateway,
    underlayCidr: sources.underlayCidr(),
  });
  const verdicts = await sources.probeFirewall(probes.map(({ packet }) => packet));
  // A blocked connection is no problem if other hosts relay the traffic.
  const affected = assessHostHealth(report).flatMap(({ problem, connection }) =>
    problem === null || connection === null ? [] : `to ${parseTargetHost(connection.address)}`,
  );
  // A Kubernetes node is meant to close the ports that its cluster does not need. A warning for
  // each of them would bury the real problems.
  const isNode = report.podNetwork != null;
  const closedPorts = new Set<string>();
  const results = diagnoseFirewallDrops(probes, verdicts, sources).flatMap((problem) => {
    const { subject, message, fix } = problem;
    const [, port] = /^services\/.* port (\d+)/.exec(subject) ?? [];
    if (isNode && port !== undefined && !KUBERNETES_PORTS.includes(port)) {
      closedPorts.add(port);
      return [];
    }
    // These ports only add speed.
    if (isNode && ['lanes', 'fastdp'].includes(areaOf(problem)))
      return createPassedCheck(subject, message, fix?.text);
    if (subject.startsWith('to ')) return affected.includes(areaOf(problem)) ? problem : [];
    if (areaOf(problem) !== JOIN_AREA || isAwaitingFirstPeer(report)) return problem;
    // A host that has peers may connect to them without accepting connections itself. The result is
    // still shown, because a host that gets no reply sends its operator here.
    const advice = `if other hosts need to connect to this one: ${fix?.text}`;
    return createPassedCheck(subject, message, advice);
  });
  const note = `this node's firewall keeps pods from these TCP ports: ${[...closedPorts].join(', ')}`;
  return closedPorts.size === 0 ? results : [...results, createPassedCheck('services', note)];
}

/** Checks whether a router responds on the remote host named in `weave doctor HOST`. */
async function checkPeer(
  sources: DoctorDataSources,
  name: string,
  report: RouterStatusReport | null,
): Promise<Problem[]> {
  const subject = `host ${name}`;
  const target = parseTargetAddress(name);
  const ips: readonly string[] =
    target.ip === null ? await sources.resolve(target.host) : [target.ip];
  const address = ips[0] ?? target.host;
  // A name such as host2.weave.local resolves to an overlay address. Skip the connection test for
  // such an address. Routers do not accept peer connections on overlay addresses, so the test would
  // fail even if the host is healthy.
  // A short name that does not resolve on the LAN may be the name of a member.
  const memberName = `${address.toLowerCase()}.${report?.dns?.domain}`;
  const named = report?.hosts?.find(
    (host) => host.address === address || host.hostname === memberName,
  );
  const port = getTargetPortOrDefault(target, report?.port ?? sources.configuredPort());
  const hosts = report === null ? [] : assessHostHealth(report);
  const member = hosts.find((host) =>
    named === undefined
      ? host.name !== null && host.nickname === address
      : host.name === named.peer,
  );
  const atAddress = hosts.find(
    ({ connection }) =>
      connection !== null &&
      ips.includes(parseTargetHost(connection.address)) &&
      getPeerUdpPort(connection, port) === port,
  );
  // Repeat the router's diagnosis if it has one, so that the advice is that of `weave status`.
  const known = member ?? atAddress;
  // The router's list already has the problem, or the rejection that is its cause.
  if (known?.problem != null) return [];
  if (known?.state === 'stopped') return [createPassedCheck(subject, STOPPED)];
  if (known?.state === 'absent') return [createPassedCheck(subject, ABSENT)];
  if (named !== undefined || member !== undefined)
    return [createPassedCheck(subject, 'the host is a member of this network')];
  const error = await sources.probePeer(replaceTargetPort(name, port));
  if (error === 'lookup-failed')
    return [createSkippedCheck(subject, 'not checked: the lookup of the hostname failed')];
  if (error !== null)
    return [
      explainConnectionError(error, subject, { host: target.host, port, membership: 'connected' }),
    ];
  const isConnected = (report?.connections ?? []).some(
    (each) => ips.includes(parseTargetHost(each.address)) && each.state === 'established',
  );
  return [
    isConnected || report === null || ips.length === 0
      ? createPassedCheck(subject, 'a Weave router responds')
      : createPassedCheck(
          subject,
          'a Weave router responds, but this host is not connected to it',
          // Without a password, connecting would merge this network with any other.
          sh`if it belongs to this network, run 'weave connect ${formatTargetArgument(name)}'`,
        ),
  ];
}

/**
 * Runs all checks, and returns their results together with the router's problems.
 * @param peer An additional remote host to check, as `HOST[:PORT]`.
 */
export async function runDoctorChecks(
  sources: DoctorDataSources,
  peer: string | null,
  isRoot: boolean,
): Promise<Problem[]> {
  const results: Problem[] = [];
  const skipped = new Map<string, string[]>();
  const run = async (
    subject: string,
    check: () => Promise<readonly Problem[]>,
    at = Infinity,
  ): Promise<void> => {
    try {
      results.splice(at, 0, ...(await check()));
    } catch (error) {
      const reason = errorText(error);
      skipped.getOrInsert(reason, []).push(subject);
    }
  };
  let report: RouterStatusReport | null = null;
  await run('kernel', async () =>
    sources.hasTun()
      ? []
      : [
          NO_ROUTER.create(
            'kernel',
            '/dev/net/tun is missing; the router requires it',
            fixByCommand('modprobe tun'),
          ),
        ],
  );
  // This check starts a router process, so the others run in the meantime.
  const configCheck = checkConfigFile(sources);
  const isConfigInvalid = configCheck.then(
    (problems) => problems.length > 0,
    () => false,
  );
  await run('router', async () => {
    try {
      report = await sources.report();
    } catch (error) {
      if (!(error instanceof RouterUnreachableError) || error.reason !== 'timeout') throw error;
      return [explainHungRouter(error, sources.configuredPort())];
    }
    if (report !== null) return [];
    if (isRoot) await run('leftovers', async () => checkLeftovers(sources));
    return [explainMissingRouter(sources, await isConfigInvalid)];
  });
  if (report !== null) {
    for (const [subject, check] of Object.entries(CHECKS)) {
      await run(subject, () => check(sources, report as unknown as RouterStatusReport));
    }
    // The report was read before the publications were tested again.
    const retested = results.filter((each) => areaOf(each) === 'publications');
    const isOutdated = ({ subject }: Problem) =>
      retested.some((each) => each.subject === subject && subject.includes('/'));
    results.push(...problemsOf(report).filter((problem) => !isOutdated(problem)));
  }
  if (peer !== null) await run(`host ${peer}`, () => checkPeer(sources, peer, report));
  await run('configuration', () => configCheck, 0);
  for (const [reason, subjects] of skipped) {
    const fix = isRoot ? undefined : 'sudo weave doctor';
    results.push(createSkippedCheck(subjects.join(', '), `not checked: ${reason}`, fix));
  }
  return removeDuplicateProblems(results);
}

/** Lists the rules that are idle without being a problem, and the denied traffic. */
function describeRules(report: RouterStatusReport): Problem[] {
  const { unmatched = [], denied = [] } = report.rules ?? {};
  const idle = unmatched
    .filter((end) => !mayLeaveTargetOpen(end))
    .map(({ rule, side, reason, fix }) => {
      const effect = side === 'source' ? 'restricts its target, but allows nothing' : 'is idle';
      return `the rule ${rule} ${effect}: ${reason}${fix ? `; ${fix}` : ''}`;
    });
  const flows = denied.map((traffic) => `denied ${formatDeniedTraffic(traffic)}`);
  return [idle, flows]
    .flatMap((notes) => notes.slice(0, MAX_SHOWN))
    .map((text) => createPassedCheck('rules', text));
}

/**
 * Asks the router to test that the access rules are enforced. For each local workload or host that
 * the rules protect, the router sends a packet that should be denied, and verifies that the kernel
 * drops it.
 */
async function checkRuleTargets(
  sources: DoctorDataSources,
  report: RouterStatusReport,
): Promise<Problem[]> {
  if (report.rules === undefined) return [];
  const results = await sources.probeRuleTargets();
  const withOutcome = (wanted: RuleTargetProbeResult['outcome']) =>
    results.filter(({ outcome }) => outcome === wanted);
  const accepted = withOutcome('accepted');
  const unknown = withOutcome('unknown');
  if (results.length > 0 && accepted.length + unknown.length === 0) {
    const text = `the kernel correctly drops unauthorised test packets sent to ${listTargets(results)}`;
    return [createPassedCheck('rules', text)];
  }
  const faults = accepted.map(({ target, from, to, port }) =>
    RULE_BYPASSED.create(
      `rules/${target} ${to}`,
      `${target} (${to}) accepts tcp/${port} from ${from}, although no rule allows it; the cause is unknown`,
    ),
  );
  const text = `not checked: could not determine whether the kernel dropped the test packets sent to ${listTargets(unknown)}`;
  return [...faults, ...(unknown.length === 0 ? [] : [createSkippedCheck('rules', text)])];
}

const listTargets = (results: readonly RuleTargetProbeResult[]): string =>
  joinLabels(results.map(({ target }) => target).sort(), MAX_SHOWN);
