/** Checks for crashes, leaked addresses, idle CPU use and the leftovers of `weave reset`. */
import { CRASH_LOG_PATTERN } from '../support/lab/crashes.ts';
import { type Host, isRunning, type Model, members, workloadsOn } from './model.ts';
import type { Sandbox } from './sandbox.ts';
import { type Check, type Violation, violation } from './violation.ts';

const IDLE_SAMPLE_SECONDS = 4;
/**
 * A router that polls or retries in a loop uses far more than this. On a slow machine, a healthy
 * one with a VM and a rule uses 4% to 7% in its first minute. bench/ measures the idle cost.
 */
const MAX_IDLE_CPU_PERCENT = 12;

/** Drops the routes and rules of Tailscale and wg-quick. */
const WITHOUT_VPNS =
  "grep -vE '(lookup|table) (52|51820)( |$)|fwmark 0x80000/|all lookup main suppress_prefixlength 0 *$'";

/** Prints everything that a router could leave on a host, except the log, lock and password. */
const LIST_LEFTOVERS = [
  "ls /sys/class/net | grep -vE '^(lo|eth0|lan.|tap-.*|bonding_masters|.*[a-z]0)$'",
  "{ ip -4 rule; ip -6 rule; } 2>/dev/null | grep -vE 'from all lookup (local|main|default)$' | " +
    WITHOUT_VPNS,
  `ip route show table all | grep -E 'table [0-9]|^10\\.' | ${WITHOUT_VPNS}`,
  'nft list ruleset 2>/dev/null | grep -i weave | grep -vF 198.51.100.80',
  'grep weave /etc/hosts',
  'find /var/lib/weave /run/weave /etc/netns /etc/weave -type f ! -name "password*" ! -name weavelock 2>/dev/null',
  'pgrep -ax weaver',
];

export function checkLeftovers(sandbox: Sandbox, { id }: Host): Check {
  return async () => {
    const { output } = await sandbox.run(`on ${id} "${LIST_LEFTOVERS.join('; ')}"`);
    return output === '' ? [] : [violation('leftovers', id, output)];
  };
}

/** Checks that the members have allocated only the addresses in use, and own the whole range. */
export function checkAllocations(sandbox: Sandbox, model: Model): Check {
  return async () => {
    const hosts = members(model);
    const outputs = await Promise.all(
      hosts.map(async ({ id }) => (await sandbox.query(id, 'status ipam')).output),
    );
    const active = outputs.reduce((sum, text) => sum + Number(/(\d+) active/.exec(text)?.[1]), 0);
    const inUse = hosts.length + hosts.flatMap((host) => workloadsOn(model, host)).length;
    const isExact = active >= inUse && active <= inUse + model.abandonedLeases;
    const isOwned = outputs.every((text) => !text.includes('unreachable'));
    const detail = `${inUse} addresses are in use\n${outputs.join('\n\n')}`;
    return isExact && isOwned ? [] : [violation('address-leak', 'the range', detail)];
  };
}

export function checkIdleCpu(sandbox: Sandbox, { id }: Host): Check {
  // Fields 14 to 17 of /proc/PID/stat are the CPU time of a process and its children, in 10 ms.
  const ticks = `on ${id} cat /proc/$(router_pid ${id})/stat | cut -d' ' -f14-17`;
  return async () => {
    const { output } = await sandbox.run(`${ticks}; sleep ${IDLE_SAMPLE_SECONDS}; ${ticks}`);
    const [before = 0, after = 0] = output
      .split('\n')
      .map((line) => line.split(' ').reduce((sum, field) => sum + Number(field), 0));
    const percent = (after - before) / IDLE_SAMPLE_SECONDS;
    return percent <= MAX_IDLE_CPU_PERCENT
      ? []
      : [violation('busy-when-idle', id, `the router uses ${percent}% of a core`)];
  };
}

/**
 * Finds the routers that should be running but have no process, and those that have recovered from
 * an error. Other checks see only symptoms.
 */
export async function findCrashedRouters(sandbox: Sandbox, model: Model): Promise<Violation[]> {
  const found = model.hosts.filter(isRunning).map(async ({ id }) => {
    const { code } = await sandbox.run(`router_pid ${id}`);
    if (code !== 1) return [];
    const { output } = await sandbox.run(`tail -n 20 "$LAB/${id}/log/weave.log"`);
    return [violation('router-crashed', id, `the router has exited\n${output}`)];
  });
  const { output } = await sandbox.run(`grep -asHE '${CRASH_LOG_PATTERN}' "$LAB"/*/log/weave.log`);
  const logged = output === '' ? [] : [violation('router-crashed', 'the logs', output)];
  return [...(await Promise.all(found)).flat(), ...logged];
}

/**
 * Finds failed delivery checks in the logs, including those that ended before a status was read. No
 * operation stops frames while the routers can still talk, so each is a false alarm or a lost path.
 */
export async function findDeliveryFailures(sandbox: Sandbox): Promise<Violation[]> {
  const { output } = await sandbox.run(`grep -sH 'delivery check failed' "$LAB"/*/log/weave.log`);
  return output === '' ? [] : [violation('delivery-alarm', 'the logs', output)];
}
