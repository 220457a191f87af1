/** IPAM helpers for lab tests, mostly using the HTTP endpoints that Weave Net 2 also provides. */

import assert from 'node:assert/strict';
import { errorCode } from '../../../lib/core/errors.ts';
import { formatProblem, type Problem } from '../../../lib/core/problem.ts';
import { SAFETY_VIOLATION } from '../safety.ts';
import { FINE_INTERVAL_MS, waitFor } from '../wait.ts';
import type { Host } from './host.ts';

const LATE_TIMEOUT_MS = 60_000;
const LOAD_TIMEOUT_MS = 5 * 60_000;

/** One line of `/status/ipam`. */
export interface Share {
  readonly peer: string;
  readonly addresses: number;
  readonly unreachable: boolean;
}

/**
 * Allocates an address from `subnet`, or from the default subnet, and returns it in CIDR notation.
 */
export async function allocate(host: Host, ident: string, subnet = ''): Promise<string> {
  const path = subnet === '' ? `/ip/${ident}` : `/ip/${ident}/${subnet}`;
  const { status, body } = await host.api('POST', path);
  assert.equal(status, 200, `${host.label} ${path}: ${body}`);
  assert.match(body, /^[\d.]+\/\d+$/, `${host.label} ${path}`);
  return body;
}

/**
 * Starts an allocation that is expected to block. A failure is only raised when the result is
 * awaited.
 */
export function startAllocation(
  host: Host,
  ident: string,
  timeoutMs = LATE_TIMEOUT_MS,
): Promise<string> {
  const ask = () => host.api('POST', `/ip/${ident}`, '', {}, timeoutMs);
  // A router that was suspended for a long time resets the connections that arrived meanwhile.
  // Retrying is safe, because allocation is idempotent.
  const isCut = (error: unknown): boolean => errorCode(error) === 'ECONNRESET';
  const answer = ask()
    .catch((error: unknown) => (isCut(error) ? ask() : Promise.reject(error)))
    .then(({ status, body }) => {
      assert.equal(status, 200, `${host.label} ${ident}: ${body}`);
      return body;
    });
  answer.catch(() => {});
  return answer;
}

/** Allocates `count` addresses under distinct IDs, with up to `concurrency` requests in flight. */
export async function allocateMany(
  host: Host,
  count: number,
  concurrency: number,
  prefix = 'c',
): Promise<string[]> {
  const addresses: string[] = [];
  let next = 0;
  const work = async (): Promise<void> => {
    while (next < count) {
      const ident = `${prefix}-${next}`;
      next += 1;
      addresses.push(await allocate(host, ident));
    }
  };
  await Promise.all(Array.from({ length: concurrency }, work));
  return addresses;
}

/**
 * Waits for a starting router's API, then allocates `count` addresses concurrently, retrying on
 * failure.
 */
export async function allocateFromStart(host: Host, count: number): Promise<string[]> {
  await waitFor(`API of ${host.label}`, 60_000, () => host.api('GET', '/status'), FINE_INTERVAL_MS);
  return await Promise.all(
    Array.from({ length: count }, (_, i) =>
      waitFor(`address ${i} of ${host.label}`, LATE_TIMEOUT_MS, () =>
        startAllocation(host, `start-${i}`, LOAD_TIMEOUT_MS),
      ),
    ),
  );
}

export interface Load {
  readonly given: readonly { readonly cidr: string; readonly askedMs: number }[];
  stop(): Promise<void>;
}

/**
 * Allocates addresses continuously on each host until `stop` is called.
 * @param concurrency Number of requests in flight per host.
 */
export function keepAllocating(hosts: readonly Host[], concurrency = 1): Load {
  const given: { cidr: string; askedMs: number }[] = [];
  let isOver = false;
  let next = 0;
  const load = async (host: Host): Promise<void> => {
    while (!isOver) {
      const askedMs = performance.now();
      const cidr = await startAllocation(host, `load-${next++}`, LOAD_TIMEOUT_MS);
      given.push({ cidr, askedMs });
    }
  };
  const loads = Promise.all(
    hosts.flatMap((host) => Array.from({ length: concurrency }, () => load(host))),
  );
  loads.catch(() => {});
  return {
    given,
    stop: async () => {
      isOver = true;
      await loads;
    },
  };
}

/**
 * Maps each address allocated on the hosts to its owner, and asserts that none is allocated twice.
 */
export async function getAddressOwners(...hosts: readonly Host[]): Promise<Map<string, string>> {
  const owned = new Map<string, string>();
  for (const host of hosts) {
    const { body } = await host.api('GET', '/ip');
    const list = JSON.parse(body) as { owned: { containerid: string; addrs: string[] }[] | null };
    for (const { containerid, addrs } of list.owned ?? []) {
      for (const cidr of addrs) {
        const address = cidr.split('/')[0] as string;
        const before = owned.get(address);
        assert.equal(
          before,
          undefined,
          `${SAFETY_VIOLATION}: ${address} is allocated to both ${before} and ${host.label} ${containerid}`,
        );
        owned.set(address, `${host.label} ${containerid}`);
      }
    }
  }
  return owned;
}

export function assertDistinct(cidrs: readonly string[]): void {
  const addresses = cidrs.map((cidr) => cidr.split('/')[0]);
  assert.equal(
    new Set(addresses).size,
    addresses.length,
    `${SAFETY_VIOLATION}: an address was allocated twice`,
  );
}

export async function getRangeShares(host: Host): Promise<Share[]> {
  const { body } = await host.api('GET', '/status/ipam');
  return body
    .split('\n')
    .filter((line) => line !== '')
    .map((line) => {
      const match = /^([0-9a-f:]{17})\(.*\) +(\d+) IPs \([\d.]+% of total\) (.*)$/.exec(line);
      assert.ok(match !== null, line);
      const [, peer = '', addresses = '', note = ''] = match;
      return { peer, addresses: Number(addresses), unreachable: note === '- unreachable!' };
    });
}

/** Returns the IPAM `Status:` line from `/status`, or `off` if there is none. */
export async function ipamSummary(host: Host): Promise<string> {
  const { body } = await host.api('GET', '/status');
  return /Service: ipam\n +Status: (.*)/.exec(body)?.[1] ?? 'off';
}

export async function findings(host: Host): Promise<readonly string[]> {
  const { body } = await host.api('GET', '/ipam/check');
  return (JSON.parse(body) as { problems: Problem[] }).problems.map(formatProblem);
}
