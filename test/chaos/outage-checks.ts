/** Checks the paths that hosts use between sites, and the requests that fail in an outage. */
import { underLoad } from '../support/wait.ts';
import { gatewayOf, privateAddress } from './environment.ts';
import { canLink, hostById, type Model, members, reachableFrom } from './model.ts';
import type { Sandbox } from './sandbox.ts';
import { type Check, type Violation, violation } from './violation.ts';

/** How long a request may wait for an absent owner. */
const PROMPT_FAILURE_MS = 18_000;
/** When `try_subnet` in lab.sh gives up. */
const SUBNET_TIMEOUT_MS = 30_000;

/** Checks that no member uses a relay to reach a host to which the underlay has a path. */
export function listDirectPathChecks(sandbox: Sandbox, model: Model): Check[] {
  return members(model).map((host) => async () => {
    const { output } = await sandbox.query(host.id, 'status connections');
    const direct = output
      .split('\n')
      .filter((line) => /established|direct link is avoided/.test(line));
    return members(model)
      .filter((other) => other !== host)
      .filter((other) => canLink(model, host, other))
      .filter(({ name }) => !direct.some((line) => line.includes(`(${name})`)))
      .map(({ id }) => violation('no-direct-path', `${host.id} to ${id}`, output));
  });
}

/** Checks that no cloud has sent a packet to a private address of another site. */
export function listPrivateProbeChecks(sandbox: Sandbox, { hosts }: Model): Check[] {
  const clouds = new Set(hosts.filter(({ siteKind }) => siteKind === 'cloud').map(gatewayOf));
  return [...clouds].map((gateway) => async () => {
    const { code, output } = await sandbox.run(`list_private_destinations ${gateway}`);
    const probed = output.split('\n');
    return code !== 0 || hosts.some((host) => probed.includes(privateAddress(host)))
      ? [violation('probes-private-address', gateway, output)]
      : [];
  });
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
