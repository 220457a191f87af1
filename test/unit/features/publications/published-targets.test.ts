/** Tests which address a publication guards and reports, and the verdict on its container. */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { HostNameGuard } from '../../../../dns/host-name-guard.ts';
import { DnsNameTable } from '../../../../dns/name-table.ts';
import {
  PublishedPortGuard,
  type PublishedPortTable,
} from '../../../../fastdp/published-port-guard.ts';
import { listNonClients, type MemberContext } from '../../../../features/publications/context.ts';
import {
  describeVerdict,
  toReport,
} from '../../../../features/publications/describe-publications.ts';
import type { Publication } from '../../../../features/publications/publication.ts';
import type { PublicationList } from '../../../../features/publications/publication-list.ts';
import { PublicationService } from '../../../../features/publications/publication-service.ts';
import { PublicationTester } from '../../../../features/publications/publication-tester.ts';
import { verdictOf } from '../../../../features/publications/verdict.ts';
import type { KernelPlan, Planner } from '../../../../host/reconciler/kernel-plan.ts';
import type { ReconciledPlan } from '../../../../host/reconciler/reconciled-plan.ts';
import { EXTERNAL_ADDRESS_ID } from '../../../../lib/core/containers.ts';
import { OwnedFact } from '../../../../lib/core/facts.ts';
import { parseCidr, parseIp } from '../../../../lib/core/ip.ts';
import { Ipv4ToIpv6Mapping } from '../../../../lib/core/ipv6-mapping.ts';
import { formatPeerName, type PeerName } from '../../../../lib/core/peer-name.ts';
import { formatProblem } from '../../../../lib/core/problem.ts';
import { EMPTY_ATTACH_SPEC } from '../../../../workloads/registry/workload-registry.ts';
import { type Fake, fake, testContext } from '../../../support/context.ts';
import { EtherType, ethernet, ipv4, Protocol, udp } from '../../../support/traffic/frames.ts';

const [SERVER, HOME] = [1, 2] as [PeerName, PeerName];
const DOMAIN = 'weave.local.';
const OVERLAY = parseCidr('10.32.0.1/12');
const ports = { protocol: 'udp', first: 81, last: 81 } as const;

const CUT_OFF = new Map([
  ['text', { reason: 'home has no grant for db', fix: "run 'weave grant home db'" }],
]);

const publish = (workload?: string): Publication => ({
  text: 'text',
  server: { host: SERVER, ports },
  target: { host: HOME, ports, workload },
});

const createContext = (members: Fake<MemberContext>): MemberContext => {
  const { env, config, facts, scope } = testContext();
  const endpoints = { own: [], of: () => [] };
  const defaults = fake<MemberContext>({
    env,
    config,
    facts,
    scope,
    localPeer: HOME,
    mesh: { endpoints },
  });
  return { ...defaults, ...fake<MemberContext>(members) };
};

test('the report has the one address that the target chooses, even for a name without its grant', () => {
  const hostNames = { labelOf: formatPeerName, nameOf: () => null, ownerOf: () => null };
  const guard = new HostNameGuard(DOMAIN, () => hostNames);
  guard.lacksGrant.value = () => true;
  const table = new DnsNameTable(SERVER, guard);
  const record = { hostname: `web.${DOMAIN}`, type: 'A', origin: HOME, version: 1 } as const;
  for (const data of ['10.32.0.6', '10.32.0.5'])
    table.merge([{ ...record, data, containerId: data, tombstone: 0 }]);
  const context = createContext({
    names: { table, domain: DOMAIN },
    host: { exposedCidrs: () => [OVERLAY] },
    authority: { members: { hostNames } },
  });
  const { workloadAddress } = toReport(publish('web'), verdictOf('untested'), context);
  assert.equal(workloadAddress, '10.32.0.5');
});

test('a UDP publication fails while its container has no carrier, or lacks a grant', async () => {
  const findingOf = async (lacksCarrier: boolean, lacksGrant = false) => {
    const service = fake<PublicationService>({
      hostListeners: { rescan() {} },
      addresses: { find: () => OVERLAY.address },
      commit: async () => {},
      readCounters: () => () => 0,
      isApplied: () => true,
      listListeners: () => [{ address: OVERLAY.address, proxy: null }],
      workloads: { lacksCarrier: () => lacksCarrier },
    });
    const state = { isApplied: true, isFull: false, usedPort: null, probe: 'silent' } as const;
    const context = createContext({
      host: { reconciler: { commit: async () => {} } },
      hostDeps: { monitor: { interfaces: () => ({ links: [] }) } },
    });
    if (lacksGrant) context.facts.cutOffTargets.provide(() => CUT_OFF);
    const tester = new PublicationTester(context, service, {
      askServers: async (all) => all.map(() => ({ ...state, arrived: 0, forwarded: 0 })),
    });
    return (await tester.test([publish('web')]))[0]?.[4];
  };
  assert.equal(await findingOf(false), 'no-outside-path');
  assert.equal(await findingOf(true), 'target-firewall');
  assert.equal(await findingOf(false, true), 'target-firewall');
});

test('the verdict on a container that lacks a grant names the grant', () => {
  const context = createContext({
    authority: { members: { hostNames: { labelOf: formatPeerName } } },
  });
  context.facts.cutOffTargets.provide(() => CUT_OFF);
  const problem = describeVerdict(publish('web'), verdictOf('target-firewall'), context);
  assert.match(formatProblem(problem), /but home has no grant for db.*weave grant home db/s);
});

/** Starts the service on the target. Nothing applies its plans. */
function startTarget(t: TestContext, publication: Publication) {
  const exposed = new OwnedFact([OVERLAY]);
  const table = new DnsNameTable(HOME);
  const planners: Planner<KernelPlan>[] = [];
  const guardTables: (PublishedPortTable | null)[] = [];
  const context = createContext({
    hasWaitedForPeers: () => false,
    store: testContext().store,
    hasUnknownNames: (id) => id === 'forgotten',
    workloadStore: {},
    workloads: {
      registry: {
        attachedWorkloads: () => [
          { id: 'nameless', spec: { ...EMPTY_ATTACH_SPEC, cidrs: ['10.32.0.9/12'] } },
          { id: 'web', spec: { ...EMPTY_ATTACH_SPEC, cidrs: ['10.32.0.5/12'], names: ['web'] } },
        ],
      },
    },
    names: {
      ...{ table, domain: DOMAIN },
      get hosts() {
        return exposed.value.map(({ address }) => ({ peer: HOME, address }));
      },
    },
    host: {
      exposedCidrs: () => exposed.value,
      exposures: () => [],
      routes: { exposedCidrs: () => exposed.value },
      reconciler: {
        add<Plan extends KernelPlan>(_scope: unknown, planner: Planner<Plan>) {
          planners.push(planner);
          return fake<ReconciledPlan<Plan>>({
            state: { kind: 'inherited', hasTables: true },
            guard: (update) => context.env.scheduler.follow('the guard', update),
          });
        },
      },
    },
    hostDeps: {
      netns: {},
      ip: { links: () => [] },
      nft: { readCounters: () => new Map() },
      ipv6Mapping: new Ipv4ToIpv6Mapping(null),
    },
    sleeve: { setPublishedPorts: (given) => void guardTables.push(given) },
  });
  context.facts.nonClients.provide(() => listNonClients(context));
  t.after(() => context.env.scheduler.stop());
  new PublicationService(context, fake<PublicationList>({ list: () => [publication] }));
  const readGuardTable = (): PublishedPortTable => {
    context.env.scheduler.catchUp();
    return guardTables.at(-1) ?? assert.fail();
  };
  return { exposed, table, planners, readGuardTable };
}

test("a host's published port stays guarded while its address is off the bridge", (t) => {
  const { exposed, readGuardTable } = startTarget(t, publish());
  readGuardTable();
  exposed.value = [];
  assert.deepEqual(readGuardTable().targets[0]?.addresses, [parseIp('10.32.0.1')]);
});

test("no route or boot rule is replaced while the server's address may still arrive", (t) => {
  const [inContainers, onHost] = startTarget(t, publish('web')).planners.map((it) => it.plan());
  assert.deepEqual([inContainers, onHost?.routing, onHost?.atBoot], [null, null, null]);
});

test("a published workload's port is closed to the server before it has its name", (t) => {
  const { table, readGuardTable } = startTarget(t, publish('web'));
  const register = (name: string, data: string, containerId = name): void => {
    const record = { type: 'A', origin: HOME, version: 1, tombstone: 0 } as const;
    table.merge([{ ...record, hostname: `${name}.${DOMAIN}`, data, containerId }]);
  };
  /** Returns whether the server may send there from a private address. */
  const isOpen = (to: string, port: number = ports.first): boolean => {
    const ips = { from: '10.32.0.2', to };
    const packet = ipv4(ips, Protocol.udp, udp(ips, [9, port], Buffer.alloc(8)));
    const macs = { from: '02:00:00:00:00:01', to: '02:00:00:00:00:02' };
    const buffer = ethernet(macs, EtherType.ipv4, packet);
    const frame = { buffer, offset: 0, bytes: buffer.length };
    return new PublishedPortGuard(readGuardTable()).allows(SERVER, frame, 14);
  };
  register('db', '10.32.0.6');
  register('automatic', '10.32.0.7', 'forgotten');
  register('static', '10.32.0.8', EXTERNAL_ADDRESS_ID);
  const doubtful = ['10.32.0.7', '10.32.0.8', '10.32.0.200'];
  for (const address of ['10.32.0.5', ...doubtful]) assert.equal(isOpen(address), false, address);
  // These are this host, two other workloads, and a machine in a routed LAN.
  for (const address of ['10.32.0.1', '10.32.0.6', '10.32.0.9', '192.168.1.5'])
    assert.ok(isOpen(address), address);
  assert.ok(isOpen('10.32.0.5', 82));

  register('web', '10.32.0.5');
  assert.equal(isOpen('10.32.0.5'), false);
  for (const address of doubtful) assert.ok(isOpen(address), address);
});
