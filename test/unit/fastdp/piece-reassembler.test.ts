/** Tests the reassembly of datagrams whose pieces arrive separately, as they do from a real NIC. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DataPlaneCounters } from '../../../fastdp/counters.ts';
import { PieceReassembler } from '../../../fastdp/inbound/piece-reassembler.ts';
import { ReceivedDatagram } from '../../../fastdp/inbound/received-datagram.ts';
import {
  cutIntoPieces,
  DATAGRAM_NUMBERS,
  PIECE_HEADER_BYTES,
} from '../../../fastdp/packet/pieces.ts';

const PIECE_BYTES = 100;

// Hole-punched links have negative IDs.
for (const connId of [1, 0, -1, -2]) {
  test(`link ${connId} gets every datagram intact while the datagram numbers wrap`, () => {
    const reassembler = new PieceReassembler(new DataPlaneCounters());
    for (let count = 0; count < 3 * DATAGRAM_NUMBERS; count++) {
      const sent = new Uint8Array(2 * (PIECE_BYTES - PIECE_HEADER_BYTES)).fill(count % 251);
      const buffer = new Uint8Array(2 * PIECE_BYTES);
      buffer.set(sent, PIECE_HEADER_BYTES);
      cutIntoPieces(
        buffer,
        0,
        sent.length,
        PIECE_BYTES,
        new Uint8Array(6),
        count % DATAGRAM_NUMBERS,
      );
      const run = new ReceivedDatagram();
      const results = [0, PIECE_BYTES].map((offset) => {
        Object.assign(run, { buffer, offset, bytes: PIECE_BYTES, pieceBytes: PIECE_BYTES });
        return reassembler.add(connId, run);
      });
      assert.deepEqual(results, [0, 2]);
      assert.deepEqual(run.buffer.subarray(run.offset, run.offset + run.bytes), sent);
    }
  });
}
