/** What end-to-end tests have in common: needs, a lab, logs on failure, a mesh to start from. */
import { type TestContext, test } from 'node:test';
import type { Host, RouterOptions } from './lab/host.js';
import { Lab } from './lab/lab.js';
import { Workload } from './lab/workload.js';
import { requireBpf, requireNetns, requireTool, requireTun } from './requirements.js';
import { IN_KERNEL_VARIABLE } from './thoroughness.js';

export const PASSWORD = 'a-password-of-the-tests-5e1d';

/**
 * A test in namespaces. Skipped, with the reason in the output, where the machine lacks something.
 * @param tools programs it needs besides `ip`, `nft` and `ping`.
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
    await lab.explain(t, () => body(lab, t));
  });
}

/**
 * Several tests on the same hosts, one after another, because starting those takes longer than most
 * tests. Each has to leave them as it found them.
 */
export function e2eOnOneStage<Stage>(
  name: string,
  prepare: (lab: Lab) => Promise<Stage>,
  tests: Readonly<Record<string, (stage: Stage, lab: Lab, t: TestContext) => Promise<void>>>,
  { isInKernel = false } = {},
): void {
  (isInKernel ? e2eInKernel : e2e)(name, [], async (lab, t) => {
    const stage = await prepare(lab);
    for (const [title, body] of Object.entries(tests)) {
      await t.test(title, (inner) => lab.explain(inner, () => body(stage, lab, inner)));
    }
  });
}

/**
 * The same test twice: with a password, so that all frames go through the routers, and without one,
 * so that the kernel forwards most of them.
 */
export function e2eOnBothPaths(
  name: string,
  tools: readonly string[],
  body: (lab: Lab, t: TestContext) => Promise<void>,
): void {
  e2e(name, tools, body);
  e2eInKernel(name, tools, body);
}

/** Through the routers, or with `--in-kernel` through the kernel. */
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

/** Starts a router on each host, each with all before it as targets, and waits for all pairs. */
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

/** One workload on each host, 10.40.0.1, 10.40.0.2 … in the order of the hosts. */
export async function attachOneEach(hosts: readonly Host[]): Promise<Workload[]> {
  const workloads: Workload[] = [];
  for (const [index, host] of hosts.entries()) {
    const number = index + 1;
    workloads.push(await Workload.attach(host, `w${number}`, `10.40.0.${number}/16`));
  }
  return workloads;
}
