/**
 * Tests eBPF maps and programs against the real kernel. The tests are skipped if the kernel does
 * not allow eBPF.
 */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { BpfMap, BpfProgram, openProgramMaps } from '../../../../../lib/sys/bpf/bpf.ts';
import { BpfAssembler } from '../../../../../lib/sys/bpf/bpf-assembler.ts';
import { declareCFunction, libc } from '../../../../../lib/sys/libc.ts';
import { NativeMemory } from '../../../../../lib/sys/native-memory.ts';
import { RouteNetlink } from '../../../../../lib/sys/netlink/rtnetlink.ts';
import {
  attachFilter,
  attachProgram,
  detachProgram,
  listAttachedPrograms,
  redirectIngress,
  TcVerdict,
} from '../../../../../lib/sys/netlink/traffic-control.ts';
import { withNetns } from '../../../../../lib/sys/netns.ts';
import { requireBpf } from '../../../../support/requirements.ts';
import { addNetns } from '../netns-lab.ts';

const key = (value: number): Uint8Array => Uint8Array.of(value, 0, 0, 0);
const FRAME = new Uint8Array(64).fill(7);

/**
 * Loads a program that counts and passes packets whose length is in its map, and drops all others.
 */
function countingProgram(t: TestContext): { map: BpfMap; program: BpfProgram } {
  const shape = { type: 'hash', keyBytes: 4, valueBytes: 8, maxEntries: 4 } as const;
  const map = BpfMap.create('test_lengths', shape);
  map.set(key(FRAME.length), new Uint8Array(8));
  const code = new BpfAssembler()
    .load(4, 2, 1, 0)
    .store(4, 10, -4, 2)
    .loadMap(1, map.fd)
    .stackAddress(2, -4)
    .call(1)
    .jumpIf(0, '==', 0, 'unknown')
    .set(1, 1)
    .atomicAdd(8, 0, 0, 1)
    .set(0, TcVerdict.pass)
    .exit()
    .label('unknown')
    .set(0, TcVerdict.drop)
    .exit();
  const program = BpfProgram.load('test_count', code.assemble());
  t.after(() => {
    map.close();
    program.close();
  });
  return { map, program };
}

/** Starts a timer that sends SIGALRM to this process periodically. */
function startAlarms(t: TestContext, intervalMicros: number): void {
  const setitimer = declareCFunction<(which: number, value: Uint8Array, old: null) => number>(
    'int setitimer(int, void*, void*)',
  );
  const set = (micros: number): void => {
    const value = new NativeMemory(32);
    value.setWord(8, micros);
    value.setWord(24, micros);
    assert.equal(setitimer(0, value.bytes, null), 0);
  };
  const ignore = (): void => {};
  process.on('SIGALRM', ignore);
  set(intervalMicros);
  t.after(() => {
    set(0);
    process.off('SIGALRM', ignore);
  });
}

test('an eBPF program loads even if signals interrupt the verifier', (t) => {
  if (!requireBpf(t)) return;
  const code = new BpfAssembler().set(0, TcVerdict.pass);
  for (let i = 0; i < 3000; i++) code.set(1, i);
  const program = code.exit().assemble();
  const load = (): number => {
    const startedMs = performance.now();
    BpfProgram.load('test_signals', program).close();
    return performance.now() - startedMs;
  };
  const usualMs = Math.min(...Array.from({ length: 20 }, load));
  // With this interval most loads are interrupted, but a retry right after a signal has time to
  // finish.
  startAlarms(t, Math.round(usualMs * 1500));
  for (let i = 0; i < 100; i++) load();
});

test('the eBPF assembler encodes instructions according to the instruction set specification', () => {
  const code = new BpfAssembler()
    .set(0, -2)
    .jumpIf(0, '>', 5, 'end')
    .store(2, 10, -4, 3)
    .label('end')
    .exit();
  const hex = code.assemble().toHex();
  // mov r0, -2; if r0 > 5 goto +1; *(u16*)(r10 - 4) = r3; exit
  const expected = ['b7000000feffffff', '2500010005000000', '6b3afcff00000000', '9500000000000000'];
  assert.equal(hex, expected.join(''));
  assert.throws(() => new BpfAssembler().jump('nowhere').assemble(), { code: 'bpf-assembly' });
  assert.throws(() => new BpfAssembler().label('a').label('a'), { code: 'bpf-assembly' });
});

test('an eBPF hash map stores, lists and deletes entries', (t) => {
  if (!requireBpf(t)) return;
  const shape = { type: 'hash', keyBytes: 4, valueBytes: 3, maxEntries: 2 } as const;
  const map = BpfMap.create('test_map', shape);
  t.after(() => map.close());
  assert.equal(map.get(key(1)), null);
  assert.equal(map.delete(key(1)), false);
  assert.deepEqual(map.keys(), []);
  map.set(key(1), Uint8Array.of(1, 2, 3));
  map.set(key(2), Uint8Array.of(4, 5, 6));
  assert.deepEqual(map.get(key(1)), Uint8Array.of(1, 2, 3));
  assert.deepEqual(new Set(map.keys().map(([first]) => first)), new Set([1, 2]));
  assert.throws(() => map.set(key(3), new Uint8Array(3)), { code: 'E2BIG' });
  assert.equal(map.delete(key(1)), true);
  assert.deepEqual(map.keys(), [key(2)]);
});

test('all values of an eBPF array map can be read in one call', (t) => {
  if (!requireBpf(t)) return;
  const shape = { type: 'array', keyBytes: 4, valueBytes: 16, maxEntries: 4096 } as const;
  const map = BpfMap.create('test_array', shape);
  t.after(() => map.close());
  const entry = new Uint8Array(16).fill(9);
  map.set(new Uint8Array(Uint32Array.of(4095).buffer), entry);
  const values = map.values();
  assert.equal(values.length, 4096 * 16);
  assert.deepEqual(values.subarray(-16), entry);
  assert.ok(values.subarray(0, -16).every((byte) => byte === 0));
});

test('an eBPF program processes packets and updates a map shared with user space', (t) => {
  if (!requireBpf(t)) return;
  const { map, program } = countingProgram(t);
  assert.equal(program.testRun(FRAME).result, TcVerdict.pass);
  assert.equal(program.testRun(FRAME).result, TcVerdict.pass);
  assert.equal(program.testRun(new Uint8Array(65)).result, TcVerdict.drop);
  assert.deepEqual(map.get(key(FRAME.length)), Uint8Array.of(2, 0, 0, 0, 0, 0, 0, 0));
});

test('the error for a rejected eBPF program includes the verifier log', (t) => {
  if (!requireBpf(t)) return;
  const reading = new BpfAssembler().load(8, 0, 0, 0).exit();
  assert.throws(() => BpfProgram.load('test_bad', reading.assemble()), {
    code: 'bpf-refused',
    message: /load program test_bad[\s\S]*R0 !read_ok/,
  });
});

test('an eBPF program can be attached to an interface, inspected, replaced and detached', (t) => {
  if (!requireBpf(t)) return;
  const netns = addNetns(t, 'tc');
  const { program } = countingProgram(t);
  withNetns(netns.path, () => {
    const netlink = new RouteNetlink();
    const { index } = netlink.link('lo');
    netlink.close();
    assert.deepEqual(listAttachedPrograms(index, 'in'), []);
    attachProgram(index, 'in', program);
    const [first] = listAttachedPrograms(index, 'in');
    assert.equal(first?.name, 'test_count');
    assert.deepEqual(listAttachedPrograms(index, 'out'), []);
    const maps = openProgramMaps(first?.id ?? 0);
    assert.deepEqual(
      maps.map(({ name, spec: shape }) => [name, shape.valueBytes]),
      [['test_lengths', 8]],
    );
    for (const map of maps) map.close();
    const code = new BpfAssembler().set(0, TcVerdict.pass).exit().assemble();
    const next = BpfProgram.load(program.name, code);
    attachProgram(index, 'in', next);
    // Attaching the same program again is not an error.
    attachProgram(index, 'in', next);
    next.close();
    const [second, ...others] = listAttachedPrograms(index, 'in');
    assert.notEqual(second?.id, first?.id);
    assert.deepEqual(others, []);
    detachProgram(index, 'in', program.name);
    assert.deepEqual(listAttachedPrograms(index, 'in'), []);
  });
});

test('attaching an eBPF program replaces a tc filter left by an older Weave Net release', (t) => {
  if (!requireBpf(t)) return;
  const netns = addNetns(t, 'tc');
  const { program } = countingProgram(t);
  withNetns(netns.path, () => {
    const index = libc.ifNameToIndex('lo');
    attachFilter(index, 'out', program);
    assert.equal(listAttachedPrograms(index, 'out').length, 1);
    attachProgram(index, 'out', program);
    assert.equal(listAttachedPrograms(index, 'out').length, 1);
    detachProgram(index, 'out', program.name);
    assert.deepEqual(listAttachedPrograms(index, 'out'), []);
  });
});

test('a tc filter of another kind is not listed as an eBPF program', (t) => {
  if (!requireBpf(t)) return;
  withNetns(addNetns(t, 'tc').path, () => {
    const index = libc.ifNameToIndex('lo');
    redirectIngress(index, index);
    assert.deepEqual(listAttachedPrograms(index, 'in'), []);
  });
});
