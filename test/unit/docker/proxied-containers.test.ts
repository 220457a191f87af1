/** Tests how the saved settings of proxied containers are updated when the router starts. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseCidr } from '../../../core/ip.js';
import { Ipv4ToIpv6Mapping } from '../../../core/ipv6-mapping.js';
import type { DockerContainerConfig } from '../../../docker/engine-client.js';
import {
  ProxiedContainers,
  type ProxiedContainersDeps,
} from '../../../docker/proxied-containers.js';
import {
  EMPTY_ATTACH_SPEC,
  WorkloadRegistry,
} from '../../../workloads/registry/workload-registry.js';

const ID = 'a'.repeat(64);

/** Returns the saved addresses of a stopped container after the router has listed it. */
async function addressesAfterListing(variable: string, saved: string) {
  const spec = { ...EMPTY_ATTACH_SPEC, cidrs: [saved] };
  const registry = new WorkloadRegistry([{ id: ID, port: null, engine: 'e', spec, routes: [] }], {
    containerState: () => 'stopped',
    engineOf: () => 'e',
    namespaceExists: () => false,
  });
  const config = { hasMulticastRoute: false, waitDirectory: '/wait' };
  const containers = new ProxiedContainers(
    config as ConstructorParameters<typeof ProxiedContainers>[0],
    {
      workloads: {
        registry,
        detach: registry.detach.bind(registry),
        addSpec: registry.addSpec.bind(registry),
      },
      ipam: { universe: parseCidr('10.32.0.0/12') },
      ipv6Mapping: new Ipv4ToIpv6Mapping(parseCidr('fd00::/96')),
    } as unknown as ProxiedContainersDeps,
  );
  const container: DockerContainerConfig = {
    id: ID,
    name: 'web',
    entryPoint: '/w/w',
    env: [`WEAVE_CIDR=${variable}`],
    networkMode: '',
    hasRestartPolicy: false,
    isRunning: false,
    mounts: new Map([['/w', { hostPath: '/wait', isReadOnly: true }]]),
    hasOwnHostsEntry: false,
    startError: '',
  };
  await containers.handleListed([container]);
  return registry.getSpec(ID)?.cidrs;
}

test('a stopped container keeps its saved address unless the allocation range has changed', async () => {
  const subnet6 = 'net:fd00::a20:0/108';
  assert.deepEqual(await addressesAfterListing('', '10.32.0.5/12'), ['10.32.0.5/12']);
  assert.deepEqual(await addressesAfterListing('', '10.2.0.5/16'), ['net:default']);
  assert.deepEqual(await addressesAfterListing(subnet6, 'fd01::a20:5/108'), [subnet6]);
  assert.deepEqual(await addressesAfterListing(subnet6, 'fd00::a20:5/108'), ['fd00::a20:5/108']);
});
