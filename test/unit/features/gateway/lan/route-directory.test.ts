/** Tests which gateway a host uses for a network, and which routes it consents to. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  GATEWAY_GRACE_MS,
  RouteDirectory,
} from '../../../../../features/gateway/lan/route-directory.ts';
import { chooseRoute, decideRoute } from '../../../../../features/gateway/lan/route-plan.ts';
import {
  EMPTY_RECORD,
  type Offer,
  type RouteRecord,
} from '../../../../../features/gateway/route-record.ts';
import { parseCidr, parseIp } from '../../../../../lib/core/ip.ts';
import { formatPeerName, type PeerName } from '../../../../../lib/core/peer-name.ts';
import type { RecordSubscriber } from '../../../../../mesh/records/signed-record.ts';
import { EMPTY_STATE } from '../../../../../router/state/state-store.ts';
import { testContext } from '../../../../support/context.ts';
import { MemoryState } from '../../../../support/policy-authority.ts';

const LAN = '192.168.1.0/24';
const names = (...hosts: number[]): string[] => hosts.map((n) => formatPeerName(n as PeerName));

class Client {
  readonly records = new Map<PeerName, RouteRecord>();
  readonly down = new Set<number>();
  readonly left = new Set<number>();
  isSynced = true;
  hasWaited = true;
  readonly #store = new MemoryState(EMPTY_STATE);
  #nowMs = 0;
  #subscriber: RecordSubscriber<unknown> | undefined;
  #directory = this.#open();

  #open(): RouteDirectory {
    return new RouteDirectory(
      testContext({
        store: this.#store,
        env: { clock: { nowMs: () => this.#nowMs } },
        isSynced: () => this.isSynced,
        hasWaitedForPeers: () => this.hasWaited,
        mesh: {
          records: {
            subscribe: (_type: number, subscriber: RecordSubscriber<unknown>) => {
              this.#subscriber = subscriber;
            },
          },
          canReach: (peer) => !this.down.has(peer),
          isRemoved: () => false,
          peerState: (peer) => (this.left.has(peer) ? 'left' : 'here'),
        },
      }),
    );
  }

  offer(host: number, details: Partial<Offer> = {}): void {
    const defaults = {
      rank: host,
      site: null,
      masquerade: true,
      sameLan: [],
      nic: null,
      probeTargets: [],
      isCutOff: false,
      isSilent: false,
      isReturnPath: false,
      neighbours: [],
    };
    const offers = [{ network: LAN, isActive: true, ...defaults, ...details }];
    const addresses = [parseIp(`10.32.0.${host}`)];
    this.records.set(host as PeerName, { ...EMPTY_RECORD, addresses, offers });
  }

  restart(): void {
    this.records.clear();
    this.#directory = this.#open();
  }

  /** Lets time pass, and returns the active gateway. */
  gatewayAfter(elapsedMs = 0): number | 'blocked' | 'default route' {
    for (let host = 1 as PeerName; host < 10; host++)
      this.#subscriber?.onRecords(host, [this.records.get(host) ?? []].flat());
    this.#directory.update();
    this.#nowMs += elapsedMs;
    this.#directory.update();
    const selection = this.#directory.select().selections.get(LAN);
    return selection === undefined ? 'default route' : (selection.available[0]?.name ?? 'blocked');
  }
}

const FAILOVERS: Readonly<Record<string, [Partial<Offer>, Partial<Offer>, 2 | 'blocked']>> = {
  'have found each other on their LAN': [{ sameLan: names(2) }, { sameLan: names(1) }, 2],
  'have the same site name': [{ site: 'vpc' }, { site: 'vpc' }, 2],
  'have nothing in common': [{}, {}, 'blocked'],
  'have different site names': [{ site: 'a' }, { site: 'b' }, 'blocked'],
  'disagree about being on the same LAN': [{}, { sameLan: names(1) }, 'blocked'],
};
for (const [condition, [first, second, expected]] of Object.entries(FAILOVERS)) {
  const outcome = expected === 'blocked' ? 'blocks the traffic' : 'fails over';
  test(`a host ${outcome} if the first gateway is lost and the two gateways ${condition}`, () => {
    const client = new Client();
    client.offer(1, first);
    client.offer(2, second);
    assert.equal(client.gatewayAfter(), 1);
    client.down.add(1);
    assert.equal(client.gatewayAfter(GATEWAY_GRACE_MS), expected);
    client.restart();
    client.offer(2, second);
    assert.equal(client.gatewayAfter(GATEWAY_GRACE_MS), expected);
  });
}

test('a host does not fail over during a brief gateway restart, and does not fail back after a failover', () => {
  const client = new Client();
  for (const host of [1, 2]) client.offer(host, { site: 'office' });
  assert.equal(client.gatewayAfter(), 1);
  client.down.add(1);
  client.records.delete(1 as PeerName);
  assert.equal(client.gatewayAfter(3000), 1);
  client.down.clear();
  assert.equal(client.gatewayAfter(1000), 1);
  client.offer(1, { site: 'office', isActive: false });
  assert.equal(client.gatewayAfter(), 2);
  client.offer(1, { site: 'office' });
  assert.equal(client.gatewayAfter(), 2);
});

test('a host uses a gateway that is cut off from its LAN only if it has no other', () => {
  const client = new Client();
  for (const host of [1, 2]) client.offer(host, { site: 'office', isCutOff: true });
  assert.equal(client.gatewayAfter(), 1);
  client.offer(2, { site: 'office' });
  assert.equal(client.gatewayAfter(), 2);
});

test("a host follows a LAN's return route, but only to a usable gateway at the same site", () => {
  const client = new Client();
  for (const host of [1, 2]) client.offer(host, { site: 'office' });
  client.offer(3, { site: 'branch', isReturnPath: true });
  assert.equal(client.gatewayAfter(), 1);
  client.offer(2, { site: 'office', isReturnPath: true });
  assert.equal(client.gatewayAfter(), 2);
  client.offer(1, { site: 'office', isReturnPath: true });
  assert.equal(client.gatewayAfter(), 2);
  client.offer(2, { site: 'office' });
  assert.equal(client.gatewayAfter(), 1);
  client.down.add(1);
  assert.equal(client.gatewayAfter(GATEWAY_GRACE_MS), 2);
});

test("a new host picks the first gateway even if another site's record arrives earlier", () => {
  const client = new Client();
  client.hasWaited = false;
  client.offer(2);
  client.gatewayAfter();
  client.offer(1);
  client.hasWaited = true;
  assert.equal(client.gatewayAfter(), 1);
});

test('a host keeps its gateway when a gateway at another site later advertises the same subnet', () => {
  const client = new Client();
  client.offer(2, { rank: 1 });
  client.offer(1, { rank: 2 });
  assert.equal(client.gatewayAfter(), 2);
  client.offer(1, { rank: 0 });
  assert.equal(client.gatewayAfter(), 2);
});

test('a route is removed when its gateway withdraws it, leaves the network or is reinstalled', () => {
  const endings: readonly ((client: Client) => unknown)[] = [
    (client) => client.records.set(1 as PeerName, EMPTY_RECORD),
    (client) => client.left.add(1),
    (client) => client.records.clear(),
  ];
  for (const end of endings) {
    const client = new Client();
    client.offer(1);
    assert.equal(client.gatewayAfter(), 1);
    end(client);
    assert.equal(client.gatewayAfter(GATEWAY_GRACE_MS), 'default route');
  }
});

test("a gateway's saved route is kept while its record may still be on its way", () => {
  const client = new Client();
  client.offer(1);
  assert.equal(client.gatewayAfter(), 1);
  client.records.clear();
  client.restart();
  client.isSynced = false;
  assert.equal(client.gatewayAfter(2 * GATEWAY_GRACE_MS), 'blocked');
  client.isSynced = true;
  assert.equal(client.gatewayAfter(GATEWAY_GRACE_MS), 'default route');
});

test('advertised routes are opt-in for public ranges and opt-out for private ranges', () => {
  const decide = (choices: Parameters<typeof decideRoute>[0], ...networks: string[]) =>
    networks.map((network) => decideRoute(choices, parseCidr(network)));
  assert.deepEqual(decide({}, LAN, '198.0.0.0/8', '192.0.0.0/8'), ['used', 'public', 'public']);
  const declined = chooseRoute({}, parseCidr(LAN), 'decline');
  assert.deepEqual(decide(declined, LAN, '192.168.1.0/25', '192.168.0.0/16', '192.168.2.0/24'), [
    'declined',
    'declined',
    'declined',
    'used',
  ]);
  const accepted = chooseRoute({}, parseCidr('198.51.100.0/24'), 'accept');
  assert.deepEqual(decide(accepted, '198.51.100.0/24', '198.0.0.0/8'), ['used', 'public']);
});
