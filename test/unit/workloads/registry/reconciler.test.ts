/** Tests which workloads are configured again when a fact changes. */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { createFactMap, OwnedFact } from '../../../../lib/core/facts.ts';
import { Ipv4ToIpv6Mapping } from '../../../../lib/core/ipv6-mapping.ts';
import { WorkloadReconciler } from '../../../../workloads/registry/reconciler.ts';
import {
  EMPTY_ATTACH_SPEC,
  WorkloadRegistry,
} from '../../../../workloads/registry/workload-registry.ts';
import { fake, testContext } from '../../../support/context.ts';
import { problemLines } from '../../../support/problems.ts';
import { waitFor } from '../../../support/wait.ts';

/** Creates a host with the address 10.2.0.1/24, on which pod number 1 is already attached. */
function createHost(t: TestContext) {
  const registry = new WorkloadRegistry([], fake({ engineOf: () => null }));
  const exposed = new OwnedFact(['10.2.0.1/24']);
  const carrierChangesByPod = createFactMap<number, number>();
  const listLinks = () =>
    [...carrierChangesByPod].map(([index, carrierChanges]) => ({
      index,
      name: `port${index}`,
      carrierChanges,
    }));
  const configured: string[] = [];
  const failing = new Set<string>();
  const attach = (pod: number): void => {
    const id = `cni:${pod}`;
    carrierChangesByPod.set(pod, 2);
    registry.expectWorkload(id, `port${pod}`);
    registry.addSpec(id, { ...EMPTY_ATTACH_SPEC, cidrs: [`10.2.0.1${pod}/24`] });
    registry.setRoutes(id, [{ destination: '0.0.0.0/0', gateway: '10.2.0.1' }]);
  };
  attach(1);
  const context = testContext({
    workloadStore: { loaded: { workloads: [] } },
    workloads: {
      registry,
      bridgePorts: { value: [1] },
      setRoutes: (id, routes) => registry.setRoutes(id, routes),
    },
    host: {
      exposures: () => exposed.value.map((cidr) => ({ cidr, automatic: false })),
      ipv6Forwarding: { isEnabled: false },
      attachments: async () =>
        listLinks().map(({ name }) => ({ portName: name, netnsPath: `/${name}` })),
    },
    hostDeps: {
      ipv6Mapping: new Ipv4ToIpv6Mapping(null),
      monitor: { interfaces: () => ({ links: listLinks() }) },
      netns: { host: { inode: 1 }, open: (path) => ({ path, inode: 2, [Symbol.dispose]() {} }) },
    },
    connector: {
      find: ({ path }) => ({ port: { name: `${path}`.slice(1) }, link: { up: true } }),
      addRoutes: () => ({}),
      moveRoutes: ({ path }, _device, _former, [route]) => {
        if (failing.has(`${path}`)) throw new Error('no buffer space');
        configured.push(`${path} ${route?.gateway}`);
      },
    },
  });
  t.after(() => context.scope.stop());
  const reconciler = new WorkloadReconciler({ ...context, resolverForGateway: () => null });
  const configure = async (change: () => unknown): Promise<string[]> => {
    change();
    await reconciler.settle();
    return configured.splice(0);
  };
  const { health } = context.env;
  return { attach, exposed, carrierChangesByPod, failing, configured, configure, health };
}

test('a pod is configured if it is inherited, its link flaps or its gateway changes', async (t) => {
  const { attach, exposed, carrierChangesByPod, configure } = createHost(t);
  assert.deepEqual(await configure(() => {}), ['/port1 10.2.0.1']);
  assert.deepEqual(await configure(() => attach(2)), []);
  assert.deepEqual(await configure(() => carrierChangesByPod.set(2, 4)), ['/port2 10.2.0.1']);
  assert.deepEqual(await configure(() => (exposed.value = ['10.2.0.1/24', '10.3.0.1/24'])), []);
  assert.deepEqual(await configure(() => (exposed.value = ['10.2.0.2/24'])), [
    '/port1 10.2.0.2',
    '/port2 10.2.0.2',
  ]);
});

test('a pod that cannot be configured fails no request, and is reported and retried', async (t) => {
  const { attach, exposed, failing, configured, configure, health } = createHost(t);
  await configure(() => attach(2));
  failing.add('/port1');
  assert.deepEqual(await configure(() => (exposed.value = ['10.2.0.2/24'])), ['/port2 10.2.0.2']);
  const isReported = async () => /cni:1: no buffer space/.test(problemLines(health).join());
  await waitFor('the warning', 5000, isReported);
  failing.clear();
  await waitFor('the retry', 5000, async () => !(await isReported()));
  assert.deepEqual(configured, ['/port1 10.2.0.2']);
});
