/** Tests what `weave compose` decides for networks with IPv6. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { planGatewayChange } from '../../../../cli/compose/gateway.ts';
import { chooseNetworks, listHeldNetworks, listUplinks } from '../../../../cli/compose/networks.ts';
import type { ComposeNetwork, ComposeProject } from '../../../../cli/compose/project.ts';
import { fake } from '../../../support/context.ts';

const createProject = (inner: Partial<ComposeNetwork>) =>
  fake<ComposeProject>({
    name: 'mail',
    networks: {
      inner: { name: 'mail_inner', enable_ipv6: true, ...inner },
      bridge: { name: 'mail_bridge' },
    },
    services: {
      smtp: { networks: { inner: null } },
      web: { networks: { bridge: null, inner: null } },
    },
    existingNetworks: new Map(),
    outsiders: [],
    recorded: { networks: [] },
  });
const withSubnet = (subnet: string) => createProject({ ipam: { config: [{ subnet }] } });

test('a network with IPv6 moves with it, unless the router would refuse its subnet', () => {
  const project = withSubnet('fd4d::/64');
  assert.deepEqual(chooseNetworks(project, ['inner'], null).networks, ['inner']);
  assert.equal(listHeldNetworks(project, ['inner']).get('inner')?.EnableIPv6, true);
  for (const refused of [withSubnet('fd4d::/124'), createProject({ enable_ipv4: false })])
    assert.deepEqual(chooseNetworks(refused, ['inner'], null).networks, []);
});

test('a service keeps its IPv6 route if it is also on a bridge without IPv6', () => {
  const [uplink, ...others] = listUplinks(createProject({}), ['inner']);
  assert.deepEqual([uplink?.service, others], ['web', []]);
  assert.match(uplink?.ipv6Subnet ?? '', /^fd[\da-f]{2}(:[\da-f]{4}){3}::\/64$/);
  assert.deepEqual(listUplinks(createProject({ enable_ipv6: false }), ['inner']), []);
});

test('the gateway is replaced only for IPv6, and only if its containers survive a restart', () => {
  const plan = (inner: Partial<ComposeNetwork>, EnableIPv6: boolean, blockers: string[] = []) =>
    planGatewayChange(
      createProject(inner),
      { moved: ['inner'], split: null },
      { network: { EnableIPv6, IPAM: {}, Containers: {} }, users: ['old'], blockers },
    ).commands.join();
  assert.match(plan({}, false), /^docker stop old && .* --ipv6 .* && docker start old$/);
  assert.equal(plan({}, true), '');
  assert.equal(plan({ internal: true }, false), '');
  assert.equal(plan({ enable_ipv6: false }, false, ['job']), '');
  assert.throws(() => plan({}, false, ['job']), /include job/);
});
