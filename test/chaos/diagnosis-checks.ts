/** Compares what `weave status`, `doctor`, `trace`, `ping` and `ps` say with the model. */

import { isDeepStrictEqual } from 'node:util';
import { formatRule } from './access-operations.ts';
import { OPEN_PORTS } from './environment.ts';
import { expectHealth, targetExists } from './expected-health.ts';
import { expectTraffic, listOverlayEndpoints } from './expected-traffic.ts';
import {
  canConnect,
  type Host,
  hasUncertainReach,
  hostById,
  isMember,
  isRunning,
  isWhole,
  type Model,
  mayHaveExpired,
  members,
  reachableFrom,
  runningMembers,
  workloadsOn,
} from './model.ts';
import {
  compareCodes,
  formatProblems,
  type HealthCommand,
  parseProblems,
} from './problem-codes.ts';
import type { Random } from './random.ts';
import type { Sandbox } from './sandbox.ts';
import { addressOf, type Observation } from './traffic-checks.ts';
import { type Check, type Violation, violation } from './violation.ts';

/** Bytes that the encrypted data path adds to a packet, as the manual's MTU of 1412 shows. */
const OVERHEAD_BYTES = 88;
const OPEN_KERNEL_PATH_PORT = 'iptables -A INPUT -p udp --dport 6784 -j ACCEPT';
const FIREWALL_COMMAND = /^(nft|iptables|ip6tables)\S* /;
/** More than enough rounds of `weave doctor` and its fixes to open all of the router's ports. */
const MAX_FIX_ROUNDS = 6;

/** Runs a command with JSON output. `problems` is null if the command failed to list them. */
async function queryProblems(sandbox: Sandbox, host: Host, command: HealthCommand) {
  const { output } = await sandbox.query(host.id, `${command} --output=json`);
  return { output, problems: parseProblems(output) };
}

function judge(
  command: HealthCommand,
  model: Model,
  host: Host,
  { output, problems }: Awaited<ReturnType<typeof queryProblems>>,
): Violation[] {
  if (problems === null) return [violation(`${command}-fails`, host.id, output)];
  // Doctor also gives advice with the checks that passed.
  const advice = command === 'doctor' ? output : formatProblems(problems);
  const found = (kind: string, detail: string): Violation =>
    violation(`${command}-${kind}`, host.id, `${detail}\n${advice}`);
  const neededRules = host.ruleSet.rules.filter((rule) => targetExists(model, rule));
  return [
    ...compareCodes(command, host.id, expectHealth(model, host, command), problems),
    problems.some(({ fix }) => FIREWALL_COMMAND.test(fix?.text ?? '')) &&
      found('blames-firewall', "this host's firewall blocks nothing that the router needs"),
    host.role !== 'removed' &&
      neededRules.some((rule) => advice.includes(`--remove ${formatRule(rule)}'`)) &&
      host.formerNames.length === 0 &&
      found('advises-removing-rule', 'the target of the rule still exists'),
  ].filter((violation) => violation !== false);
}

/** Checks the codes of `weave status`, and that its summary on a terminal agrees with them. */
async function checkStatus(sandbox: Sandbox, model: Model, host: Host): Promise<Violation[]> {
  const status = await queryProblems(sandbox, host, 'status');
  const violations = judge('status', model, host, status);
  if (violations.length > 0) return violations;
  const { output } = await sandbox.query(host.id, 'status', { isTerminal: true });
  const isOk = output.startsWith('OK:');
  const isCorrect =
    status.problems?.length === 0 ? await agreesWithOthers(sandbox, model, host, isOk) : !isOk;
  return isCorrect
    ? checkHostList(model, host, output)
    : [violation('status-contradicts-json', host.id, output)];
}

/** Checks the verdict of a host without problems, which covers those of the hosts that it asks. */
async function agreesWithOthers(sandbox: Sandbox, model: Model, host: Host, isOk: boolean) {
  const others = reachableFrom(model, host, true).filter((other) => other !== host);
  if (isOk) {
    const isHealthy = (other: Host) => expectHealth(model, other, 'status').problems.length === 0;
    // The model cannot say whose problems the verdict covers while it is unsure who can answer.
    return hasUncertainReach(model, host) || others.every(isHealthy);
  }
  const reports = await Promise.all(others.map((other) => queryProblems(sandbox, other, 'status')));
  return reports.some(({ problems }) => problems?.length);
}

/** Checks that `weave status` lists only members, once all of them are connected. */
function checkHostList(model: Model, host: Host, status: string): Violation[] {
  const rows = status.split('\n\n')[1]?.split('\n').slice(1) ?? [];
  return isMember(host) && isWhole(model) && rows.length > members(model).length
    ? [violation('status-lists-former-host', host.id, status)]
    : [];
}

/**
 * Opens a closed firewall as its operator would, by pasting the fixes that `weave doctor` prints.
 * Each fix must remove the fault that it was printed for. A host that has dialled the others works
 * with closed ports, like one behind NAT, so its operator opens them from the manual.
 */
export async function openFirewall(
  sandbox: Sandbox,
  model: Model,
  host: Host,
  paste: (command: string) => Promise<unknown>,
): Promise<Violation[]> {
  const pasted: string[] = [];
  const hasPeers = members(model).some((other) => other !== host);
  for (let round = 0; round < MAX_FIX_ROUNDS; round++) {
    const { output, problems } = await queryProblems(sandbox, host, 'doctor');
    if (problems === null) return [violation('doctor-fails', host.id, output)];
    const fixes = new Set(
      problems.map(({ fix }) => fix?.text ?? '').filter((fix) => FIREWALL_COMMAND.test(fix)),
    );
    if (fixes.size === 0 && (round > 0 || hasPeers)) break;
    if (fixes.size === 0) {
      return [violation('doctor-misses-firewall', host.id, `port 6783 is closed\n${output}`)];
    }
    const repeated = [...fixes].find((fix) => pasted.includes(fix));
    if (repeated !== undefined)
      return [violation('useless-fix', host.id, `${repeated}\n${output}`)];
    for (const fix of fixes) await paste(`on ${host.id} '${fix.replaceAll("'", "'\\''")}'`);
    pasted.push(...fixes);
  }
  // A lone host has no peer for the kernel path, so doctor cannot test its port yet.
  const fromManual = hasPeers ? OPEN_PORTS : [OPEN_KERNEL_PATH_PORT];
  await paste(`on ${host.id} '${fromManual.join('; ')}'`);
  host.hasClosedPorts = false;
  return [];
}

function checkTrace(sandbox: Sandbox, model: Model, seen: Observation, random: Random): Check[] {
  const endpoints = listOverlayEndpoints(model).filter(({ host }) => isMember(host));
  const sources = endpoints.filter(({ host }) => isRunning(host));
  if (sources.length === 0) return [];
  const from = random.pick(sources);
  const to = random.pick(endpoints);
  // The trace needs the other host's records, and an address that only one machine has.
  if (hasUncertainReach(model, from.host) || mayHaveExpired(model, to.host)) return [];
  const expected = expectTraffic(model, from, to, 'tcp', seen.forwarders);
  if (expected === null || expected.result === 'unspecified') return [];
  const args = `trace ${addressOf(from, seen)} ${addressOf(to, seen)} 80`;
  const command = `on ${from.host.id} weave ${args}`;
  return [
    async () => {
      const { code, output } = await sandbox.query(from.host.id, args);
      const detail = `the connection is ${expected.result}, but it exits with ${code}\n${output}`;
      return (code === 0) === (expected.result === 'open')
        ? []
        : [violation(`trace-disagrees:${expected.result}`, command, detail)];
    },
  ];
}

/** Checks that a member that is down is reported as unreachable, and not as unknown. */
function checkTraceToDownHost(sandbox: Sandbox, model: Model, random: Random): Check[] {
  const down = members(model).filter(
    (host) => host.router === 'killed' && !mayHaveExpired(model, host),
  );
  if (down.length === 0 || runningMembers(model).length === 0) return [];
  const from = random.pick(runningMembers(model));
  const to = random.pick(down);
  const args = `trace ${from.name} ${to.name}`;
  const command = `on ${from.id} weave ${args}`;
  return [
    async () => {
      const { code, output } = await sandbox.query(from.id, args);
      return code !== 0 && /unreachable|no route|no reply|stopped/.test(output)
        ? []
        : [violation('trace-denies-host', command, output)];
    },
  ];
}

/** Checks that the MTU that `weave ping --sweep` finds is the one that the underlay allows. */
function checkSweep(sandbox: Sandbox, model: Model, random: Random): Check[] {
  const isPlain = isWhole(model) && !model.environment.usesKernelPath;
  if (!isPlain || model.hosts.some(({ isUdpBlocked }) => isUdpBlocked)) return [];
  const from = random.pick(members(model));
  const to = random.pick(members(model));
  const mtu = Math.min(from.mtu, to.mtu);
  if (!canConnect(model, from, to) || mtu === 1500) return [];
  const args = `ping --sweep ${to.name}`;
  const command = `on ${from.id} weave ${args}`;
  return [
    async () => {
      const { output } = await sandbox.query(from.id, args);
      const size = Number(/\d{3,}/.exec(output.split('\n').at(-1) ?? '')?.[0]);
      const largest = mtu - OVERHEAD_BYTES;
      return size >= largest - 16
        ? []
        : [violation('sweep-too-small', command, `${largest} bytes fit\n${output}`)];
    },
  ];
}

/** Checks that `weave ps` lists each running workload's address, and no deleted namespace. */
function checkWorkloadList(sandbox: Sandbox, model: Model, host: Host, seen: Observation): Check {
  return async () => {
    const { output } = await sandbox.query(host.id, 'ps --legacy');
    const workloads = workloadsOn(model, host);
    const isComplete = workloads
      .filter((workload) => workload.isRunning)
      .every(({ id }) => output.includes(` ${seen.ipv4.get(id)?.[0]}/`));
    const listed = output.match(/^w\d(?= )/gm) ?? [];
    return isComplete && listed.every((id) => workloads.some((workload) => workload.id === id))
      ? []
      : [violation('wrong-workload-list', host.id, output)];
  };
}

/**
 * Returns the status check for every host, and a random sample of the slower checks.
 * @param before The model before the step. The sample prefers the hosts that the step changed.
 */
export function listDiagnosisChecks(
  sandbox: Sandbox,
  [before, model]: readonly [Model, Model],
  seen: Observation,
  random: Random,
): Check[] {
  const hosts = model.hosts.filter(isRunning);
  if (hosts.length === 0) return [];
  const stateOf = (state: Model, { id }: Host) => {
    const host = hostById(state, id);
    return [host, workloadsOn(state, host), state.hosts.find(({ id }) => id === host.exit)];
  };
  const changed = hosts.filter(
    (host) => !isDeepStrictEqual(stateOf(before, host), stateOf(model, host)),
  );
  const sample = random.pick(changed.length > 0 && random.chance(0.7) ? changed : hosts);
  return [
    ...hosts.map((host) => () => checkStatus(sandbox, model, host)),
    async () => judge('doctor', model, sample, await queryProblems(sandbox, sample, 'doctor')),
    ...(isMember(sample) ? [checkWorkloadList(sandbox, model, sample, seen)] : []),
    ...checkTrace(sandbox, model, seen, random),
    ...checkTraceToDownHost(sandbox, model, random),
    ...checkSweep(sandbox, model, random),
  ];
}
