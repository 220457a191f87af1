/**
 * Shared setup for end-to-end tests: requirement checks, the lab, logs on failure and mesh startup.
 */
import { type TestContext, test } from 'node:test';
import type { Host, RouterOptions } from './lab/host.ts';
import { Lab } from './lab/lab.ts';
import { Workload } from './lab/workload.ts';
import { requireBpf, requireNetns, requireTool, requireTun } from './requirements.ts';
import { IN_KERNEL_VARIABLE } from './thoroughness.ts';

export const PASSWORD = 'a-password-of-the-tests-5e1d';

/**
 * Defines a test that runs in network namespaces. The test is skipped if a requirement is missing.
 * @param tools Required binaries other than `ip`, `nft` and `ping`.
 */
export function e2e(
  name: string,
  tools: readonly string[],
  body: (lab: Lab, t: TestContext) => Promise<void>,
): void {
  test(name, async (t) => {
    if (!requireTun(t) || !requireNetns(t)) return;
    if (!tools.every((tool) => requireTool(t, tool))) return;
    const lab = Lab.forTest(t);
    await lab.withLogsOnFailure(t, () => body(lab, t));
  });
}

/**
 * Runs several subtests in sequence on the same hosts, because setup takes longer than most tests.
 * Each subtest must leave the hosts as it found them.
 */
export function e2eWithSharedFixture<Stage>(
  name: string,
  prepare: (lab: Lab) => Promise<Stage>,
  tests: Readonly<Record<string, (stage: Stage, lab: Lab, t: TestContext) => Promise<void>>>,
  { isInKernel = false } = {},
): void {
  (isInKernel ? e2eInKernel : e2e)(name, [], async (lab, t) => {
    const stage = await prepare(lab);
    for (const [title, body] of Object.entries(tests)) {
      await t.test(title, (inner) => lab.withLogsOnFailure(inner, () => body(stage, lab, inner)));
    }
  });
}

/**
 * Runs a test twice: once with a password, so that the routers forward all frames, and once
 * without, so that the kernel forwards most frames.
 */
export function e2eOnBothPaths(
  name: string,
  tools: readonly string[],
  body: (lab: Lab, t: TestContext) => Promise<void>,
): void {
  e2e(name, tools, body);
  e2eInKernel(name, tools, body);
}

/** Runs a test on the userspace data path, or on the kernel data path if `--in-kernel` is set. */
export function e2eOnEitherPath(
  name: string,
  tools: readonly string[],
  body: (lab: Lab, t: TestContext) => Promise<void>,
): void {
  const isInKernel = process.env[IN_KERNEL_VARIABLE] !== undefined;
  (isInKernel ? e2eInKernel : e2e)(name, tools, body);
}

function e2eInKernel(
  name: string,
  tools: readonly string[],
  body: (lab: Lab, t: TestContext) => Promise<void>,
): void {
  e2e(`${name}, in the kernel`, tools, async (lab, t) => {
    if (!requireBpf(t)) return;
    lab.kernelForwards = true;
    await body(lab, t);
  });
}

/** Starts a router on each host, with all earlier hosts as peers, and waits for a full mesh. */
export async function startMesh(
  hosts: readonly Host[],
  options: Omit<RouterOptions, 'peers'> = {},
): Promise<void> {
  for (const [index, host] of hosts.entries()) {
    const peers = hosts.slice(0, index).map(({ address }) => address);
    await host.startRouter({ ...options, peers });
  }
  await waitFullMesh(hosts);
}

export async function waitFullMesh(hosts: readonly Host[], deadlineMs?: number): Promise<void> {
  for (const host of hosts) {
    for (const other of hosts) {
      if (other === host) continue;
      await host.waitEstablished(other, deadlineMs);
      if (host.lab.kernelForwards) await host.waitOverlay(other, 'fastdp');
    }
  }
}

/** Attaches one workload to each host, with addresses 10.40.0.1, 10.40.0.2 and so on. */
export async function attachWorkloadPerHost(hosts: readonly Host[]): Promise<Workload[]> {
  const workloads: Workload[] = [];
  for (const [index, host] of hosts.entries()) {
    const number = index + 1;
    workloads.push(await Workload.attach(host, `w${number}`, `10.40.0.${number}/16`));
  }
  return workloads;
}
