/** Tests which address a publication guards and reports, and the verdict on its container. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { HostNameGuard } from '../../../../dns/host-name-guard.ts';
import { DnsNameTable } from '../../../../dns/name-table.ts';
import type { PublishedPortTable } from '../../../../fastdp/published-port-guard.ts';
import type { MemberContext } from '../../../../features/publications/context.ts';
import { toReport } from '../../../../features/publications/describe-publications.ts';
import type { Publication } from '../../../../features/publications/publication.ts';
import type { PublicationList } from '../../../../features/publications/publication-list.ts';
import { PublicationService } from '../../../../features/publications/publication-service.ts';
import { PublicationTester } from '../../../../features/publications/publication-tester.ts';
import { verdictOf } from '../../../../features/publications/verdict.ts';
import type { FormerPlanner } from '../../../../host/reconciler/former-planner.ts';
import type { KernelPlan, Planner } from '../../../../host/reconciler/kernel-plan.ts';
import type { ReconciledPlan } from '../../../../host/reconciler/reconciled-plan.ts';
import { parseCidr, parseIp } from '../../../../lib/core/ip.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { type Fake, fake, testContext } from '../../../support/context.ts';

const [SERVER, HOME] = [1, 2] as [PeerName, PeerName];
const DOMAIN = 'weave.local.';
const OVERLAY = parseCidr('10.32.0.1/12');
const ports = { protocol: 'udp', first: 81, last: 81 } as const;

const publish = (workload?: string): Publication => ({
  text: 'text',
  server: { host: SERVER, ports },
  target: { host: HOME, ports, workload },
});

const createContext = (members: Fake<MemberContext>): MemberContext => {
  const { env, config, facts } = testContext();
  const endpoints = { own: [], of: () => [] };
  const defaults = fake<MemberContext>({
    env,
    config,
    facts,
    localPeer: HOME,
    mesh: { endpoints },
  });
  return { ...defaults, ...fake<MemberContext>(members) };
};

test('the report has the one address that the target chooses, even for a name without its grant', () => {
  const hostNames = { nameOf: () => null, ownerOf: () => null };
  const guard = new HostNameGuard(DOMAIN, () => hostNames);
  guard.lacksGrant = () => true;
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

test('a UDP publication fails while its container has no carrier', async () => {
  const findingOf = async (lacksCarrier: boolean) => {
    const service = fake<PublicationService>({
      hostListeners: { invalidate() {} },
      addresses: { find: () => OVERLAY.address },
      commit: async () => {},
      readCounters: () => () => 0,
      isApplied: () => true,
      listListeners: () => [{ address: OVERLAY.address, proxy: null }],
      lacksCarrier: () => lacksCarrier,
    });
    const state = { isApplied: true, isFull: false, usedPort: null, probe: 'silent' } as const;
    const context = createContext({ hostDeps: { monitor: { interfaces: () => ({ links: [] }) } } });
    const tester = new PublicationTester(context, service, {
      askServers: async (all) => all.map(() => ({ ...state, arrived: 0, forwarded: 0 })),
    });
    return (await tester.test([publish('web')]))[0]?.[4];
  };
  assert.equal(await findingOf(false), 'no-outside-path');
  assert.equal(await findingOf(true), 'target-firewall');
});

test("a host's published port stays guarded while its address is off the bridge", () => {
  let exposed = [OVERLAY];
  let updateGuard = (): void => {};
  const tables: (PublishedPortTable | null)[] = [];
  const state = { kind: 'inherited', hasTables: true } as const;
  const context = createContext({
    authority: { members: { subscribe() {} } },
    names: {
      get hosts() {
        return exposed.map(({ address }) => ({ peer: HOME, address }));
      },
      table: { subscribe() {} },
    },
    host: {
      routes: { exposedCidrs: () => exposed },
      reconciler: {
        add<Plan extends KernelPlan>(_scope: unknown, planner: Planner<Plan>) {
          updateGuard = () => (planner as FormerPlanner<Plan>).guard?.(state, null);
          return { state } as ReconciledPlan<Plan>;
        },
      },
    },
    hostDeps: {
      netns: {},
      ip: { links: () => [] },
      nft: { readCounters: () => new Map() },
      ipv6Mapping: { toIpv6: () => null, withDerived: () => [] },
    },
    sleeve: { setPublishedPorts: (table) => void tables.push(table) },
  });
  new PublicationService(context, fake<PublicationList>({ list: () => [publish()] }));
  exposed = [];
  updateGuard();
  assert.deepEqual(tables.at(-1)?.targets[0]?.addresses, [parseIp('10.32.0.1')]);
});
