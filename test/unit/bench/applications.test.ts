/** Tests the parsers, the CPU meter and the options of the application benchmarks. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  parseIperfUdpDelivered,
  parseRedisRequestsPerSecond,
  summarisePings,
} from '../../../bench/measure/parse.ts';
import { measureCpuPercent } from '../../../bench/measure/processor.ts';
import { parseBenchOptions } from '../../../bench/options.ts';
import { selectSystemsUnderTest } from '../../../bench/systems/system-list.ts';

const pingOutput = (sent: number, times: readonly string[]): string =>
  [
    ...times.map((ms, index) => `64 bytes from 10.77.0.2: icmp_seq=${index} ttl=64 time=${ms} ms`),
    `${sent} packets transmitted, ${times.length} received, 0% packet loss, time 2450ms`,
  ].join('\n');

test('the RTTs and losses of several ping processes are combined', () => {
  const outputs = [pingOutput(2, ['0.061', '140']), pingOutput(3, ['9.50'])];
  assert.deepEqual(summarisePings(outputs), { p50Ms: 9.5, p99Ms: 140, lossPercent: 40 });
  const allLost = summarisePings([pingOutput(50, [])]);
  assert.deepEqual(allLost, { p50Ms: null, p99Ms: null, lossPercent: 100 });
  assert.throws(() => summarisePings([...outputs, 'ping: Network is unreachable']), /unreachable/);
});

test('the Redis request rate is read from the CSV row, and a missing row is an error', () => {
  const header = '"test","rps","avg_latency_ms"\n';
  assert.equal(parseRedisRequestsPerSecond(`${header}"GET","4123.71","0.231"\n`), 4123.71);
  assert.throws(() => parseRedisRequestsPerSecond(`${header}Connection refused`), /refused/);
});

test('lost datagrams do not count as delivered, and an iperf3 error is passed on', () => {
  assert.equal(parseIperfUdpDelivered('{"end":{"sum":{"packets":2000,"lost_packets":7}}}'), 1993);
  assert.throws(() => parseIperfUdpDelivered('{"end":{},"error":"server is busy"}'), /is busy/);
  assert.throws(() => parseIperfUdpDelivered('{"end":{}}'), /no result/);
});

test('CPU use covers only the time of the work, and agrees with getrusage', async () => {
  const usedMs = (): number => (process.cpuUsage().user + process.cpuUsage().system) / 1000;
  const beganMs = performance.now();
  const beforeMs = usedMs();
  const percent = await measureCpuPercent([process.pid], async () => {
    while (usedMs() - beforeMs < 50);
  });
  const expected = (100 * (usedMs() - beforeMs)) / (performance.now() - beganMs);
  assert.ok(percent !== null && percent > expected / 4 && percent < expected * 4, `${percent}`);
  assert.equal(await measureCpuPercent([], () => assert.fail('no process to measure')), null);
});

test('`apps` runs only the application tests, on four systems unless --only names others', () => {
  const parse = (...argv: string[]) => {
    const command = parseBenchOptions(argv);
    assert.ok(command.kind === 'run');
    const { apps, impaired, micro } = command.options;
    const ids = selectSystemsUnderTest(command.options).map(({ id }) => id);
    return { parts: { apps, impaired, micro }, ids };
  };
  assert.deepEqual(parse('apps'), {
    parts: { apps: true, impaired: false, micro: false },
    ids: ['vxlan', 'nebula', 'wireguard-go', 'ours-aes'],
  });
  assert.deepEqual(parse('apps', '--only', 'tinc').ids, ['tinc']);
  assert.deepEqual(parse().parts, { apps: true, impaired: true, micro: true });
  assert.equal(parse('--no-apps').parts.apps, false);
});
