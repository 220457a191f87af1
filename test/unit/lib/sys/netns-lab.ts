/**
 * Creates network namespaces for the lib/sys/ and fastdp/io tests, and removes them when the test
 * ends.
 */
import type { TestContext } from 'node:test';
import { Lab } from '../../../support/lab/lab.ts';
import { runSync } from '../../../support/shell.ts';

const labs = new WeakMap<TestContext, Lab>();

export interface TestNetns {
  readonly name: string;
  readonly path: string;
  /** Runs `ip` inside the namespace and returns its output. */
  ip(...parts: string[]): string;
}

/** Creates a network namespace with its loopback interface up. */
export function addNetns(t: TestContext, role: string): TestNetns {
  const lab = labs.getOrInsertComputed(t, () => Lab.forTest(t));
  const name = lab.addNetns(role);
  return {
    name,
    path: `/run/netns/${name}`,
    ip: (...parts) => runSync(['ip', '-n', name, ...parts]),
  };
}

export function sysctl(name: string, key: string, value: string): void {
  runSync(['ip', 'netns', 'exec', name, 'sysctl', '-qw', `${key}=${value}`]);
}

/** Connects two namespaces with a veth pair. Each end gets a name and, optionally, an address. */
export function addVethPair(
  a: TestNetns,
  aName: string,
  aCidr: string | null,
  b: TestNetns,
  bName: string,
  bCidr: string | null,
  mtu = 1500,
): void {
  const ends = ['peer', 'name', bName, 'netns', b.name, 'mtu', String(mtu)];
  a.ip('link', 'add', aName, 'mtu', String(mtu), 'type', 'veth', ...ends);
  for (const [netns, name, cidr] of [
    [a, aName, aCidr],
    [b, bName, bCidr],
  ] as const) {
    const isIpv6 = cidr?.includes(':') === true;
    if (cidr !== null) netns.ip('addr', 'add', cidr, 'dev', name, ...(isIpv6 ? ['nodad'] : []));
    netns.ip('link', 'set', name, 'up');
  }
}
