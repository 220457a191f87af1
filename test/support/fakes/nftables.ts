/** Host dependencies whose nftables calls a test supplies. They do not touch the kernel. */

import { createHostDeps, type HostDeps } from '../../../host/linux/host-deps.ts';
import type { NftTool } from '../../../host/linux/nft-tool.ts';
import type { KernelPlan } from '../../../host/reconciler/kernel-plan.ts';
import type { ReconciledPlan } from '../../../host/reconciler/reconciled-plan.ts';
import { Reconciler } from '../../../host/reconciler/reconciler.ts';
import type { Env } from '../../../lib/core/env.ts';
import { createContainerEngines } from '../../../workloads/registry/container-inspector.ts';
import { fake } from '../context.ts';

/** Returns a host without links or sysctls, on which each nftables call succeeds by default. */
export function withFakeNftables(env: Env, calls: Partial<NftTool>): HostDeps {
  const real = createHostDeps({ engines: createContainerEngines([]) }, env);
  const ignore = (): void => {};
  return {
    ...real,
    ip: { ...real.ip, links: () => [], link: () => null, change: ignore },
    monitor: fake({
      subscribe: () => async () => {},
      changeCount: () => 0,
      announceChanges: ignore,
      dispatchTableChanges: ignore,
      sweep: () => false,
    }),
    netns: { ...real.netns, loadModule: ignore },
    sysctl: { exists: () => false, read: () => null, writeAll: ignore, retryFailedWrites: ignore },
    nft: {
      apply: async () => {},
      openSocket: () => ({ commit: ignore, close: ignore, [Symbol.dispose]: ignore }),
      changeElements: ignore,
      fingerprint: () => '',
      watch: () => async () => {},
      listChains: () => [],
      listElements: () => [],
      describeRule: async () => ({ chain: '', rule: null }),
      readRules: () => [],
      readCounters: () => new Map(),
      countDrops: () => ({}),
      guardMulticast: ignore,
      removeChain: ignore,
      ...calls,
    },
  };
}

/** Returns a real reconciler for plans that have only tables. */
export const createTableReconciler = (deps: HostDeps): Reconciler =>
  new Reconciler({ ...deps, routes: fake({}), bootProtector: fake({}) });

/** A reconciler that applies nothing, for the tests of a feature's other work. */
export const IDLE_RECONCILER: Pick<Reconciler, 'add'> = {
  add: <Plan extends KernelPlan>() =>
    fake<ReconciledPlan<Plan>>({
      state: { kind: 'inherited', hasTables: false },
      problem: null,
      pending: null,
      guard: (update) => {
        update();
        return {};
      },
      settle: async () => {},
      commit: async () => {},
    }),
};
