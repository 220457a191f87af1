/** Finds the direct links that must survive an outage, and judges the requests that fail in one. */
import { setTimeout as delay } from 'node:timers/promises';
import { underLoad } from '../support/wait.js';
import { hostById, type Model, members, reachableFrom, runningMembers } from './model.js';
import type { Sandbox } from './sandbox.js';
import { type Violation, violation } from './violation.js';

/** How long to wait for hole punching, which takes three seconds and is allowed to fail. */
const PUNCH_WAIT_MS = 5000;
/** How long a request may wait for an absent owner. */
const PROMPT_FAILURE_MS = 18_000;
/** When `try_subnet` in lab.sh gives up. */
const SUBNET_TIMEOUT_MS = 30_000;

/** The part of `weave report` that shows direct links, as routes whose next hop is the peer. */
interface RouterReport {
  readonly Name: string;
  readonly UnicastRoutes: readonly { Dest: string; Via: string }[];
}

/** Returns the pairs of hosts behind NAT that both report a direct link to each other. */
export async function findDirectLinks(sandbox: Sandbox, model: Model): Promise<[string, string][]> {
  const ids = runningMembers(model).flatMap(({ id, isBehindNat }) => (isBehindNat ? id : []));
  const endMs = performance.now() + underLoad(PUNCH_WAIT_MS);
  for (; ; await delay(500)) {
    const hosts = await Promise.all(
      ids.map(async (id) => {
        const { output } = await sandbox.query(id, 'report');
        return { id, ...(JSON.parse(output) as { Router: RouterReport }).Router };
      }),
    );
    const isDirect = (from: RouterReport, { Name }: RouterReport): boolean =>
      from.UnicastRoutes.some(({ Dest, Via }) => Dest === Name && Via === Name);
    const pairs = hosts.flatMap((a, index) => hosts.slice(index + 1).map((b) => [a, b] as const));
    const linked = pairs.filter(([a, b]) => isDirect(a, b) && isDirect(b, a));
    if (linked.length === pairs.length || performance.now() > endMs) {
      return linked.map(([a, b]) => [a.id, b.id]);
    }
  }
}

/**
 * Checks a request for an address that has failed. It must have failed promptly, with the name of
 * an absent host. Any subnet that it suggests must work, and `weave status` must not say OK.
 */
export async function checkFailedRequest(
  sandbox: Sandbox,
  model: Model,
  id: string,
  { command, output, elapsedMs }: { command: string; output: string; elapsedMs: number },
): Promise<Violation[]> {
  const reachable = reachableFrom(model, hostById(model, id));
  const words = output.split(/[^\w-]+/);
  if (!members(model).some((host) => !reachable.includes(host) && words.includes(host.name))) {
    return [violation('request-fails', command, `the error names no absent host\n${output}`)];
  }
  if (elapsedMs > Math.min(underLoad(PROMPT_FAILURE_MS), SUBNET_TIMEOUT_MS)) {
    const detail = `still waits after ${Math.round(elapsedMs / 1000)} s\n${output}`;
    return [violation('request-waits', command, detail)];
  }
  for (const [, other = ''] of output.matchAll(/ (10\.\d+\.\d+)\.0\/24 free/g)) {
    const retry = await sandbox.run(`try_subnet ${id} ${other}`);
    if (retry.code !== 0) return [violation('useless-fix', id, `${output}\n${retry.output}`)];
  }
  const { output: status } = await sandbox.query(id, 'status', { isTerminal: true });
  return status.startsWith('OK:') ? [violation('status-false-ok', id, `${output}\n${status}`)] : [];
}
