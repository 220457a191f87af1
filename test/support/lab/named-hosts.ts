/**
 * Starts hosts with overlay addresses and DNS names, and attaches workloads whose sockets live in
 * the test process.
 */
import type { AllowRuleChangeReply } from '../../../lib/api/allow-and-route-endpoints.ts';
import { startMesh } from '../e2e.ts';
import { runSync } from '../shell.ts';
import { NamespaceSockets } from '../traffic/station.ts';
import { waitFor } from '../wait.ts';
import type { Host, RouterOptions } from './host.ts';
import type { Lab } from './lab.ts';
import { NEAR_SUBNETS } from './underlay.ts';
import { Workload } from './workload.ts';

export const NAMED_ARGS = ['--ipalloc-range', '10.36.0.0/24', '--no-expose=false'];

/** Lets a network with a password, which access rules need, use the kernel data path. */
export const NAMED_KERNEL_ARGS = [...NAMED_ARGS, '--trusted-subnets', NEAR_SUBNETS];

/** A workload or a host on the overlay. */
export class Member extends NamespaceSockets {
  readonly netns: string;
  readonly mac: string;
  readonly ipv4: string;
  readonly ipv6: string;
  readonly linkLocal: string;

  constructor(lab: Lab, netns: string, ports: readonly number[], device = 'ethwe') {
    super(lab, netns, ports, device);
    const text = runSync(['ip', '-n', netns, 'addr', 'show', 'dev', device]);
    const find = (pattern: RegExp): string => pattern.exec(text)?.[1] ?? '';
    this.netns = netns;
    this.mac = find(/ether (\S+)/);
    this.ipv4 = find(/inet ([\d.]+)/);
    this.ipv6 = find(/inet6 (fd[\w:]+)/);
    this.linkLocal = find(/inet6 (fe80[\w:]+)/);
  }

  static async attach(host: Host, names: readonly string[], ports: readonly number[] = []) {
    const words = names.flatMap((name) => ['--name', name]);
    const { netns } = await Workload.join(host, `${names[0] ?? 'unnamed'}-${host.label}`, ...words);
    return new Member(host.lab, netns, ports);
  }

  static of(host: Host, ports: readonly number[] = []): Member {
    return new Member(host.lab, host.netns, ports, 'weave');
  }
}

export async function startNamed(
  hosts: readonly Host[],
  options: RouterOptions = {},
): Promise<void> {
  const args = hosts[0]?.lab.kernelForwards ? NAMED_KERNEL_ARGS : NAMED_ARGS;
  await startMesh(hosts, { args, ...options });
  for (const host of hosts) {
    await waitFor('names of all hosts', 20_000, async () => {
      const status = await host.weaveOk('status');
      return hosts.every(({ nickname }) => status.includes(`${nickname}.weave.local`));
    });
  }
}

/**
 * Adds or removes an allow rule through the API. Unlike the CLI, it does not wait for other hosts.
 */
export async function changeRule(
  host: Host,
  rule: string,
  action = 'add',
): Promise<AllowRuleChangeReply> {
  const [from, to] = rule.split(' ');
  const body = JSON.stringify({ from, to, action });
  const reply = await host.api('POST', '/rules', body, { 'Content-Type': 'application/json' });
  if (reply.status !== 200) throw new Error(`${action} ${rule}: ${reply.body}`);
  return JSON.parse(reply.body) as AllowRuleChangeReply;
}

/** Removes a rule, and opens its target again if that was its last one. */
export async function undoRule(host: Host, rule: string): Promise<void> {
  const { added } = await changeRule(host, rule, 'remove');
  for (const closing of added) await changeRule(host, closing, 'remove');
}

/** Rotates the password on one admin, and waits until that has made the other hosts workers. */
export async function demoteOtherAdmins(admin: Host, others: readonly Host[]): Promise<void> {
  await admin.weaveOk('password', 'rotate', '--yes');
  for (const host of others) {
    await waitFor(`${host.nickname} to become a worker`, 10_000, async () => {
      const { stderr } = await host.weave('allow', '--remove', 'no', 'such-rule');
      return stderr.includes('is a worker');
    });
  }
}
