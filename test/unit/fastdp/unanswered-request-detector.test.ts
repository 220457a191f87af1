/** Tests which ARP requests count as unanswered. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { UnansweredRequestDetector } from '../../../fastdp/outbound/unanswered-request-detector.ts';
import { Frame, parseFrame } from '../../../fastdp/packet/frame.ts';

/** Returns the times at which the detector reports. Each request is a time and two last octets. */
function detect(...requests: [atMs: number, sender: number, target: number][]): number[] {
  const reports: number[] = [];
  let nowMs = 0;
  const detector = new UnansweredRequestDetector(() => reports.push(nowMs));
  for (const [atMs, sender, target] of requests) {
    const [mac, from] = [`02000000000${sender}`, sender === 0 ? '00000000' : `0a20000${sender}`];
    const arp = `0001080006040001${mac}${from}0000000000000a20000${target}`;
    const bytes = Uint8Array.fromHex(`ffffffffffff${mac}0806${arp}`);
    nowMs = atMs;
    detector.noteFlooded(parseFrame(new Frame(), bytes, 0, bytes.length), nowMs);
  }
  return reports;
}

test('a repeated request is reported every ten seconds', () => {
  const requests = Array.from({ length: 15 }, (_, at): [number, number, number] => [
    at * 1000,
    1,
    2,
  ]);
  assert.deepEqual(detect(...requests), [1000, 12_000]);
});

test('other senders, other targets, late repeats and duplicate address probes are not', () => {
  assert.deepEqual(detect([0, 1, 2], [1000, 3, 2], [2000, 3, 4], [30_000, 3, 4]), []);
  assert.deepEqual(detect([0, 0, 2], [1000, 0, 2]), []);
});
