/** Derives from the model which problem codes a node must and may report. */
import { ABSENCE_CODES, type ExpectedHealth, UNREACHABLE_CODES } from '../problem-codes.js';
import type { Fault, Model } from './model.js';

/** A request for the Secret or the Node can fail before a watch does. */
const API_CODES = ['watch-failed', 'pods-blocked', 'operation-failed'];
const ABSENT_NODE_CODES = [...ABSENCE_CODES, 'poor-link'];

function listCodes(fault: Fault, node: string): { required?: string[]; tolerated?: string[] } {
  switch (fault.kind) {
    case 'off':
    case 'unplugged':
      return { required: UNREACHABLE_CODES, tolerated: ABSENT_NODE_CODES };
    case 'frozen':
    case 'upgrading':
      return { tolerated: ABSENT_NODE_CODES };
    case 'api-down':
      return { required: API_CODES };
    case 'blocked':
      return fault.node === node ? { required: API_CODES } : {};
    case 'revoked':
      // The other routers keep their watches, but their next requests are refused too.
      return fault.node === node ? { required: API_CODES } : { tolerated: API_CODES };
  }
}

export function expectHealth({ faults }: Model, node: string): ExpectedHealth {
  return {
    problems: faults.flatMap((fault) => {
      const { required: codes } = listCodes(fault, node);
      return codes ? { description: `the fault "${fault.kind}" is present`, codes } : [];
    }),
    tolerated: faults.flatMap((fault) => listCodes(fault, node).tolerated ?? []),
  };
}
