/** Tests how two gateways tell a dead switch port from a move to another LAN. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  CUT_OFF_ROUNDS,
  LanMonitor,
  OTHER_LAN_ROUNDS,
} from '../../../../../features/gateway/lan/lan-monitor.ts';
import type { Gateway } from '../../../../../features/gateway/route-record.ts';
import { type Ip, parseCidr, parseIp } from '../../../../../lib/core/ip.ts';
import { formatMac, type Mac } from '../../../../../lib/core/mac.ts';
import type { PeerName } from '../../../../../lib/core/peer-name.ts';

const addressOf = (id: number): Ip => parseIp(`192.168.1.${id}`);

/** A gateway whose address and MAC address end in `id`. */
class TestGateway {
  /** The IDs of the machines and gateways that answer this gateway's requests. */
  reaches: number[] = [];
  arpCache: number[] = [];
  sameLan: string[] = [];
  probeTargets: Ip[] = [];
  readonly monitor: LanMonitor;
  readonly #id: number;

  constructor(id: number) {
    this.#id = id;
    const asked: Ip[] = [];
    this.monitor = new LanMonitor({
      neighbours: () =>
        this.arpCache.map((machine) => ({ address: addressOf(machine), isResolved: true })),
      openArp: () => ({
        probe: (address) => void asked.push(address),
        receive: () =>
          asked.splice(0).flatMap((address) => {
            const mac = this.reaches.find((machine) => addressOf(machine) === address);
            return mac === undefined ? [] : { address, mac: mac as Mac };
          }),
        close: () => {},
      }),
    });
  }

  get advertised(): Gateway {
    const nic = { address: addressOf(this.#id), mac: formatMac(this.#id as Mac) };
    const saved = { network: '192.168.1.0/24', rank: 1, site: null, masquerade: true };
    const { sameLan, probeTargets, monitor } = this;
    const offer = {
      ...saved,
      sameLan,
      nic,
      isActive: true,
      isSilent: false,
      isReturnPath: false,
      probeTargets,
      ...monitor.status,
    };
    return { name: this.#id as PeerName, addresses: [], isAvailable: true, offer };
  }

  poll(...others: TestGateway[]): void {
    const { offer } = this.advertised;
    const addresses = [parseCidr(`${addressOf(this.#id)}/24`)];
    const link = { name: 'lan', index: 2, mac: formatMac(this.#id as Mac), addresses };
    const otherGateways = others.map(({ advertised }) => advertised);
    const seen = this.arpCache.map(addressOf);
    this.sameLan = this.monitor.poll({ link, offer, otherGateways, seen });
  }
}

/** Returns two gateways that have found each other. Only the first knows machine 9. */
function setUp() {
  const active = new TestGateway(1);
  const standby = new TestGateway(2);
  const run = (rounds: number) => {
    for (let round = 0; round < rounds; round++) {
      active.poll(standby);
      standby.poll(active);
    }
    return [active, standby].map(({ monitor, sameLan }) => {
      return `${sameLan.length > 0 ? 'same' : 'other'} LAN${monitor.status.isCutOff ? ', cut off' : ''}`;
    });
  };
  [active.reaches, standby.reaches, active.arpCache] = [[2, 9], [1, 9], [9]];
  assert.deepEqual(run(2), ['same LAN', 'same LAN']);
  return { active, standby, run };
}

test('a gateway that hears nothing is cut off, and stays on the same LAN', () => {
  const { active, standby, run } = setUp();
  [active.reaches, standby.reaches] = [[], [9]];
  assert.deepEqual(run(CUT_OFF_ROUNDS - 1), ['same LAN', 'same LAN']);
  assert.deepEqual(run(2 * OTHER_LAN_ROUNDS), ['same LAN, cut off', 'same LAN']);
  active.reaches = [2, 9];
  assert.deepEqual(run(1), ['same LAN', 'same LAN']);
});

test("a gateway is cut off if its ARP requests are answered, but only the other's pings", () => {
  const { active, standby, run } = setUp();
  [active.reaches, standby.reaches, standby.probeTargets] = [[9], [9], [addressOf(9)]];
  assert.deepEqual(run(2 * OTHER_LAN_ROUNDS), ['same LAN, cut off', 'same LAN']);
});

test('the active gateway is not cut off when the standby gateway is', () => {
  const { active, standby, run } = setUp();
  [active.reaches, standby.reaches] = [[9], []];
  assert.deepEqual(run(2 * OTHER_LAN_ROUNDS), ['same LAN', 'same LAN, cut off']);
});

test('gateways that reach machines but not each other are on different LANs', () => {
  const { active, standby, run } = setUp();
  [active.reaches, standby.reaches, standby.arpCache] = [[9], [20], [20]];
  assert.deepEqual(run(2 * OTHER_LAN_ROUNDS), ['other LAN', 'other LAN']);
});

test("a lone gateway notices a silent LAN while the kernel's ARP entries are still valid", () => {
  const gateway = new TestGateway(1);
  const run = (rounds: number): boolean[] =>
    Array.from({ length: rounds }, () => {
      gateway.poll();
      return gateway.monitor.isSilent;
    });
  assert.ok(!run(30).includes(true), 'no machine is known');
  gateway.arpCache = Array.from({ length: 20 }, (_, index) => 10 + index);
  for (const survivor of gateway.arpCache) {
    gateway.reaches = [survivor];
    assert.ok(!run(30).includes(true), `only ${survivor} answers`);
  }
  gateway.reaches = [];
  assert.equal(run(CUT_OFF_ROUNDS).at(-1), true);
  gateway.reaches = gateway.arpCache;
  assert.equal(run(3).at(-1), false);
});
