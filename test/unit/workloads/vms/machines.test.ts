/** Which addresses belong to virtual machines, and for how long. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { type Ip, parseCidr } from '../../../../core/ip.js';
import { parseMac } from '../../../../core/mac.js';
import {
  type ForeignPort,
  MAX_ADDRESSES_OF_PORT,
  MAX_MACHINES,
  Machines,
  machineId,
} from '../../../../workloads/vms/machines.js';

const DAY_MS = 24 * 3600 * 1000;
const RANGE = parseCidr('10.32.0.0/12');
const [VM, LAN] = [parseMac('52:54:00:00:00:01'), parseMac('00:11:22:33:44:55')];
const ID = 'mac:52:54:00:00:00:01';

/** The table, and what the allocator holds. */
class Stage {
  readonly held = new Map<string, string>();
  readonly ports = new Map<string, ForeignPort>([
    ['tap1', { index: 5, isOn: true, isMachine: true }],
    ['eth1', { index: 6, isOn: true, isMachine: false }],
  ]);
  machines = this.restart();

  restart(): Machines {
    const stored = this.machines?.list() ?? [];
    const holders = [...new Set(this.held.values())];
    const holderOf = (address: Ip) => this.held.get(address) ?? null;
    const countOf = (id: string) => [...this.held.values()].filter((one) => one === id).length;
    this.machines = new Machines(RANGE, stored, holders, { holderOf, countOf }, 0);
    return this.machines;
  }

  look(wallMs: number, ...cards: (readonly [port: string, address: string, mac?: typeof VM])[]) {
    const seen = cards.map(([port, address, mac = VM]) => ({ port, mac, address: address as Ip }));
    const actions = this.machines.look(this.ports, seen, wallMs);
    for (const action of actions) {
      if (action.type === 'hold') this.held.set(action.address, action.id);
      if (action.type !== 'release') continue;
      for (const [address, id] of this.held) if (id === action.id) this.held.delete(address);
    }
    return actions.map(({ type }) => type);
  }
}

test('what a machine uses is its own until it was away for thirty days', () => {
  const stage = new Stage();
  assert.deepEqual(stage.look(0, ['tap1', '10.32.0.7'], ['tap1', '192.0.2.1']), ['hold']);
  assert.deepEqual(stage.look(1000, ['tap1', '10.32.0.7']), []);
  assert.deepEqual([...stage.held], [['10.32.0.7', ID]]);
  assert.deepEqual(stage.look(90 * DAY_MS), [], 'it is silent, but on');
  stage.ports.delete('tap1');
  assert.deepEqual(stage.look(91 * DAY_MS), []);
  assert.equal(stage.machines.isOn(ID), false);
  stage.restart();
  assert.deepEqual(stage.look(119 * DAY_MS), []);
  assert.deepEqual(stage.look(121 * DAY_MS), ['release']);
  assert.equal(stage.held.size, 0);
});

test('the same address behind two cards is contested, also by a network', () => {
  const stage = new Stage();
  stage.held.set('10.32.0.7', 'some container');
  assert.deepEqual(stage.look(0, ['tap1', '10.32.0.7']), ['contest']);
  assert.deepEqual(stage.look(0, ['eth1', '10.32.0.7', LAN]), ['contest']);
  assert.deepEqual(stage.look(0, ['eth1', '10.32.0.8', LAN]), [], 'it is none of our machines');
  assert.deepEqual(stage.look(0, ['gone', '10.32.0.9']), []);
});

const addressOf = (index: number): string => `10.33.${index >> 8}.${index & 255}`;
const cardOf = (index: number) => (VM + index) as typeof VM;

test('no machine takes the range, whatever cards and addresses it makes up', () => {
  const tricks: Readonly<Record<string, (stage: Stage, index: number) => void>> = {
    addresses: (stage, index) => stage.look(index, ['tap1', addressOf(index)]),
    cards: (stage, index) => stage.look(index, ['tap1', addressOf(index), cardOf(index)]),
    'all at once': (stage) => {
      const all = Array.from({ length: 99 }, (_, at) => ['tap1', addressOf(at)] as const);
      stage.look(0, ...all);
    },
    'a cable that comes and goes': (stage, index) => {
      for (const isOn of [false, true]) {
        stage.ports.set('tap1', { index: 5, isOn, isMachine: true });
        stage.look(index);
      }
      stage.look(index, ['tap1', addressOf(index), cardOf(index)]);
    },
    'the card of a neighbour': (stage, index) =>
      stage.look(index, ['tap1', addressOf(index)], ['tap2', addressOf(0)]),
    DHCP: (stage, index) => {
      const id = machineId(cardOf(index));
      if (stage.machines.admit(id, 5, index)) stage.held.set(addressOf(index), id);
    },
  };
  for (const [name, trick] of Object.entries(tricks)) {
    const stage = new Stage();
    stage.ports.set('tap2', { index: 7, isOn: true, isMachine: true });
    stage.ports.set('tap3', { index: 8, isOn: true, isMachine: true });
    for (let index = 0; index < 99; index++) trick(stage, index);
    assert.equal(stage.held.size, MAX_ADDRESSES_OF_PORT, name);
    assert.deepEqual(stage.look(99, ['tap1', '10.32.0.7']), ['refuse'], name);
    assert.deepEqual(stage.look(99, ['tap3', '10.32.0.7', LAN]), ['hold'], `others, after ${name}`);
  }
});

test('a host has room for a thousand cards', () => {
  const stage = new Stage();
  const cards = Array.from({ length: MAX_MACHINES + 9 }, (_, index) => {
    stage.ports.set(`tap${index}`, { index, isOn: true, isMachine: true });
    return [`tap${index}`, addressOf(index), cardOf(index)] as const;
  });
  stage.look(0, ...cards);
  assert.equal(stage.held.size, MAX_MACHINES);
});
