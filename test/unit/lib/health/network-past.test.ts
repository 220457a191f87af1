/**
 * Tests the router's network history: the event log and the last hour of statistics for each
 * connection.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { HOST_STATES, type HostState } from '../../../../lib/api/network-overview.ts';
import { formatEvent } from '../../../../lib/api/overview-format.ts';
import { fromServedReport } from '../../../../lib/api/report-layout.ts';
import { MAX_PEERS } from '../../../../lib/core/limits.ts';
import { OPERATION_FAILED } from '../../../../lib/core/problems.ts';
import { buildNetworkSnapshot } from '../../../../lib/health/build-overview.ts';
import { LinkHistory } from '../../../../lib/health/link-history.ts';
import { NetworkEventLog, type StoredEventLog } from '../../../../lib/health/network-event-log.ts';
import {
  nicknameOf,
  type SimulatedFaults,
  syntheticReport,
} from '../../../support/browser/synthetic-network.ts';

const POLL_INTERVAL_MS = 10_000;
const EMPTY_RECORD: StoredEventLog = { events: [], hostNicknames: {}, routerVersion: '' };
const [, first, second, third] = [0, 1, 2, 3].map(nicknameOf);

/** Returns a function that polls a simulated network several times and returns the new events. */
function watcher(events: NetworkEventLog) {
  let nowMs = 0;
  return (count: number, faults: SimulatedFaults = {}, looks = 2, change = {}): string[] =>
    Array.from({ length: looks }, () => {
      nowMs += POLL_INTERVAL_MS;
      const glimpse = {
        ...buildNetworkSnapshot(fromServedReport(syntheticReport(count, faults))),
        ...change,
      };
      return events.update(glimpse, nowMs, 1000 + nowMs).map(formatEvent);
    }).flat();
}

test('the event log records one event whenever a host joins, fails, recovers or leaves', () => {
  const events = new NetworkEventLog(EMPTY_RECORD, 0);
  const see = watcher(events);
  assert.deepEqual(see(3), [`${first} has joined`, `${second} has joined`]);
  assert.deepEqual(see(3, { lossy: 1 }, 1), [], 'a single lossy sample is ignored');
  assert.deepEqual(see(3), []);
  assert.deepEqual(see(3, { lossy: 1 }, 5), [`${first} started losing packets`]);
  assert.deepEqual(see(3), [`${first} has recovered`]);
  assert.deepEqual(see(3, { stopped: 2 }), [`${second} has no router running`]);
  assert.deepEqual(see(4), [`${third} has joined`, `${second} is back`]);
  assert.deepEqual(see(3, {}, 11), [], 'no event while the host may still return');
  assert.deepEqual(see(3, {}, 3), [`${third} has left`]);
  const removal = {
    atSeconds: 0,
    level: 'ok',
    host: 'x by y',
    text: `was removed by ${first}`,
  } as const;
  events.append([removal]);
  assert.deepEqual(events.list[0], removal, 'newest first');
});

test('the event log records that a host joined once it has exchanged data, even if the host is unhealthy', () => {
  const isPresent: Record<Exclude<HostState, 'self'>, boolean> = {
    connected: true,
    unencrypted: true,
    relayed: true,
    slow: true,
    lossy: true,
    undelivered: true,
    connecting: false,
    stopped: false,
    absent: false,
    unreachable: false,
  };
  const [self, other] = buildNetworkSnapshot(fromServedReport(syntheticReport(2))).hosts;
  assert.ok(other?.name);
  for (const state of HOST_STATES.filter((name) => name !== 'self')) {
    for (const wasInTopology of [false, true]) {
      const events = new NetworkEventLog(EMPTY_RECORD, 0);
      if (wasInTopology) events.noteDeparture(other.name);
      const hosts = [self, { ...other, state, level: 'warning', problem: state }];
      const [event] = watcher(events)(2, {}, 2, { hosts });
      const expected = isPresent[state] || wasInTopology ? `${first} has joined` : undefined;
      assert.equal(event, expected, `${state}, was in the topology: ${wasInTopology}`);
    }
  }
});

test('the event log records both a join and a failure for a host that joins and fails between two polls', () => {
  const events = new NetworkEventLog(EMPTY_RECORD, 0);
  const see = watcher(events);
  see(2);
  events.noteDeparture('7a:00:00:00:00:03');
  assert.deepEqual(see(3, { stopped: 2 }), [
    `${second} has joined`,
    `${second} has no router running`,
  ]);
});

test('the event log ignores forged peer names and tracks only a limited number of departed hosts', () => {
  const events = new NetworkEventLog(EMPTY_RECORD, 0);
  const see = watcher(events);
  see(2);
  for (let count = 0; count < MAX_PEERS; count++) events.noteDeparture(`invented ${count}`);
  events.noteDeparture('7a:00:00:00:00:03');
  assert.deepEqual(see(3, { stopped: 2 }), []);
  events.noteDeparture('7a:00:00:00:00:03');
  assert.equal(see(3, { stopped: 2 }).length, 2, 'a poll frees space for new departures');
});

test('the event log survives a router restart without duplicates and records a version upgrade', () => {
  const events = new NetworkEventLog(EMPTY_RECORD, 0);
  watcher(events)(3);
  watcher(events)(3, { stopped: 2 });
  const stored = JSON.parse(JSON.stringify(events.snapshot)) as StoredEventLog;
  const later = new NetworkEventLog(stored, 0);
  const see = watcher(later);
  assert.deepEqual(see(3, { stopped: 2 }, 3), [], 'the host was already stopped');
  assert.deepEqual(see(3), [`${second} is back`]);
  assert.deepEqual(see(3, {}, 2, { version: '3.1.0' }), [`${nicknameOf(0)} was updated to 3.1.0`]);
  assert.equal(later.list.length, 5);
});

test('the event log records a host as relayed only if its direct connection has failed', () => {
  const see = watcher(new NetworkEventLog(EMPTY_RECORD, 0));
  see(3);
  assert.deepEqual(see(3, { relayed: 1 }, 3, { relayedPeers: new Set() }), []);
  assert.deepEqual(see(3, { relayed: 1 }, 3), [`${first} is relayed through other hosts`]);
  assert.deepEqual(see(3, { relayed: 1 }, 3, { relayedPeers: new Set() }), [], 'between attempts');
  assert.deepEqual(see(3), [`${first} is connected directly`]);
});

test('the dashboard keeps one hour of history per connection, storing the worst sample of each minute', () => {
  const history = new LinkHistory();
  const look = (minute: number, faults: SimulatedFaults = {}, seconds = 0): void =>
    history.addSample(
      buildNetworkSnapshot(fromServedReport(syntheticReport(3, faults, seconds))),
      minute * 60_000,
    );
  look(100);
  look(130, { lossy: 2 }, 1);
  look(130, {}, 1);
  look(159);
  const hour = history.hosts['7a:00:00:00:00:03'];
  assert.ok(hour !== undefined);
  assert.deepEqual([hour.levels.length, hour.bytes.length], [60, 60]);
  assert.deepEqual([hour.levels[0], hour.levels[30], hour.levels[59]], ['ok', 'warning', 'ok']);
  assert.deepEqual([hour.lossPercent[30], hour.lossPercent[31]], [12, null]);
  assert.ok((hour.bytes[30] ?? 0) > 0 && hour.bytes[59] === 0);
  look(160);
  assert.equal(
    history.hosts['7a:00:00:00:00:03']?.levels[0],
    null,
    'after an hour it is forgotten',
  );
  look(10_000);
  assert.equal(history.hosts['7a:00:00:00:00:03']?.levels.filter(Boolean).length, 1);
});

test('the event log records one event when this host discovers a large network', () => {
  const see = watcher(new NetworkEventLog(EMPTY_RECORD, 0));
  assert.deepEqual(see(40), [`${nicknameOf(5)} has joined, like 38 other hosts`]);
});

test('the event log does not record that a removed host has left', () => {
  const events = new NetworkEventLog(EMPTY_RECORD, 0);
  const see = watcher(events);
  see(3);
  const removedPeers = new Set(Object.keys(events.snapshot.hostNicknames).slice(-1));
  assert.deepEqual(see(1, {}, 14, { removedPeers }), [`${first} has left`]);
});

test('a large network keeps history only for hosts with a direct link or a problem', () => {
  const history = new LinkHistory();
  const snapshot = buildNetworkSnapshot(fromServedReport(syntheticReport(300)));
  const hosts = snapshot.hosts.map((host, index) => ({
    ...host,
    path: index === 1 ? host.path : null,
    level: index === 2 ? ('fault' as const) : ('ok' as const),
  }));
  history.addSample({ ...snapshot, hosts }, 0);
  assert.deepEqual(Object.keys(history.hosts), [hosts[1]?.name, hosts[2]?.name]);
});

test('a link that returns after being relayed does not count its earlier traffic again', () => {
  const history = new LinkHistory();
  for (const [minute, faults] of [{}, { relayed: 1 }, {}].entries()) {
    const report = fromServedReport(syntheticReport(3, faults, 1000));
    history.addSample(buildNetworkSnapshot(report), minute * 60_000);
  }
  assert.deepEqual(history.hosts['7a:00:00:00:00:02']?.bytes.slice(-3), [0, 0, 0]);
});

/** Returns the fields of a two-host snapshot in which one host has the given identity. */
function withIdentity(index: number, nickname: string, uid: string, bootId: string) {
  const { hosts, runs } = buildNetworkSnapshot(fromServedReport(syntheticReport(2)));
  return {
    hosts: hosts.map((host, at) =>
      at === index ? { ...host, nickname, fingerprint: null } : host,
    ),
    runs: new Map([...runs, [hosts[index]?.name ?? null, { uid, bootId }]]),
  };
}

test('the event log records renames, reboots and router restarts that cause no visible outage', () => {
  const see = watcher(new NetworkEventLog(EMPTY_RECORD, 0));
  const seeRun = (...identity: [string, string, string]) =>
    see(2, {}, 2, withIdentity(1, ...identity));
  seeRun('old', '1', 'a');
  assert.deepEqual(seeRun('new', '1', 'a'), ['new was renamed from old']);
  assert.deepEqual(seeRun('new', '2', 'b'), ['new was rebooted']);
  assert.deepEqual(seeRun('new', '3', 'b'), ['new had its router restarted']);
  assert.deepEqual(seeRun('new', '4', 'b'), [], 'a crash loop is logged once');
});

test('the event log records a rename and a reboot of the local host after its router starts', () => {
  const before = new NetworkEventLog(EMPTY_RECORD, 0);
  watcher(before)(2, {}, 2, withIdentity(0, 'old', '1', 'a'));
  const see = watcher(new NetworkEventLog(before.snapshot, 0));
  assert.deepEqual(see(2, {}, 2, withIdentity(0, 'new', '2', 'b')), [
    'new was renamed from old',
    'new was rebooted',
  ]);
});

test('an event names its host by nickname, even if the nickname is learnt later or forgotten', () => {
  const events = new NetworkEventLog(EMPTY_RECORD, 0);
  const see = watcher(events);
  const peer = buildNetworkSnapshot(fromServedReport(syntheticReport(2))).hosts[1]?.name ?? '';
  const change = { atSeconds: 0, level: 'ok', host: peer, text: 'added rule a -> b' } as const;
  events.append([change]);
  see(2);
  assert.deepEqual(
    see(2, {}, 2, withIdentity(1, peer, '1', 'a')).filter((text) => text.includes(peer)),
    [],
  );
  events.append([change]);
  assert.deepEqual([...new Set(events.list.map(({ host }) => host))], [first]);
});

test('a problem of this host is logged by its area, once, and only if it lasts', () => {
  const see = watcher(new NetworkEventLog(EMPTY_RECORD, 0));
  const failing = { problems: [OPERATION_FAILED.create('storage/state', 'the disk is full')] };
  for (let start = 0; start < 3; start++)
    assert.deepEqual([...see(1, {}, 3, failing), ...see(1, {}, 1)], []);
  const logged = [`${nicknameOf(0)} reported a problem with storage`];
  assert.deepEqual(see(1, {}, 100, failing), logged);
  assert.deepEqual([...see(1, {}, 6), ...see(1, {}, 6, failing)], []);
  assert.deepEqual([...see(1, {}, 70), ...see(1, {}, 6, failing)], logged);
});

/** Returns the field of a snapshot in which the third host runs services in the given states. */
function withServices(...states: string[]) {
  const db = buildNetworkSnapshot(fromServedReport(syntheticReport(3))).workloads?.find(
    ({ service }) => service === 'db',
  );
  return {
    workloads: states.map((state, at) => ({
      ...db,
      state,
      ...(at > 0 && { name: `job${at}`, service: null }),
    })),
  };
}

test('the event log records lasting changes of a workload, but not its arrival', () => {
  const see = watcher(new NetworkEventLog(EMPTY_RECORD, 0));
  see(3, {}, 2, withServices());
  const change = (...states: string[]) => see(3, {}, 3, withServices(...states));
  assert.deepEqual([...change('starting'), ...change('healthy')], []);
  assert.deepEqual([...see(3, {}, 1, withServices('stopped')), ...change('healthy')], []);
  assert.deepEqual(change('unhealthy'), [`db.blog became unhealthy on ${second}`]);
  assert.deepEqual(change('healthy'), [`db.blog recovered on ${second}`]);
  assert.deepEqual([...change('stopping'), ...change('stopped')], [`db.blog stopped on ${second}`]);
  assert.deepEqual(change('running'), [`db.blog is running again on ${second}`]);
  assert.deepEqual(change(), [`db.blog disappeared from ${second}`]);
});

test('the outage of a host causes events only for the workloads that do not return with it', () => {
  const see = watcher(new NetworkEventLog(EMPTY_RECORD, 0));
  see(3, {}, 2, withServices('running', 'running'));
  assert.deepEqual(see(3, { stopped: 2 }, 3, withServices('unreachable')), [
    `${second} has no router running`,
  ]);
  assert.deepEqual(see(3, {}, 3, withServices('stopped', 'running')), [
    `${second} is back`,
    `db.blog stopped on ${second}`,
  ]);
  assert.deepEqual(see(2, {}, 14, withServices()), [`${second} has left`]);
});

test('many workloads cannot flood the event log', () => {
  const events = new NetworkEventLog(EMPTY_RECORD, 0);
  const see = watcher(events);
  see(3, {}, 2, withServices(...new Array(30).fill('running')));
  assert.deepEqual(see(3, {}, 2, withServices(...new Array(30).fill('stopped'))), [
    `db.blog stopped on ${second}, like 29 other workloads`,
  ]);
  for (let round = 0; round < 60; round++)
    see(3, {}, 2, withServices(round % 2 === 0 ? 'running' : 'stopped'));
  assert.equal(events.list.at(-1)?.text, 'has joined');
});
