/** Derives from the model which problem codes a node must and may report. */
import { ABSENCE_CODES, type ExpectedHealth, UNREACHABLE_CODES } from '../problem-codes.ts';
import type { Fault, Model } from './model.ts';

/** A request for the Secret or the Node can fail before a watch does. */
const API_CODES = ['watch-failed', 'pods-blocked', 'operation-failed'];
const ABSENT_NODE_CODES = [...ABSENCE_CODES, 'poor-link'];

function listCodes(fault: Fault, node: string): { required?: string[]; tolerated?: string[] } {
  // A router that starts without the API server cannot load the policies, so it is not ready.
  const unsynced = fault.restartedNodes?.includes(node) ? ['not-ready'] : [];
  const withoutApi = { required: API_CODES, tolerated: unsynced };
  switch (fault.kind) {
    case 'off':
    case 'unplugged':
      return { required: UNREACHABLE_CODES, tolerated: ABSENT_NODE_CODES };
    case 'frozen':
      return { tolerated: ABSENT_NODE_CODES };
    case 'upgrading':
      // Health is checked during an update only while the API server is down, which blocks it.
      return { tolerated: [...ABSENT_NODE_CODES, 'update-blocked'] };
    case 'api-down':
      return withoutApi;
    case 'blocked':
      return fault.node === node ? withoutApi : {};
    case 'revoked':
      // The other routers keep their watches, but their next requests are refused too.
      return fault.node === node ? withoutApi : { tolerated: [...API_CODES, ...unsynced] };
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
