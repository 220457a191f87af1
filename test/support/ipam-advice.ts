/** Formats a simulated allocator's findings as `weave ipam check` would print them. */
import { aboutAddresses, inOneLine } from '../../api/findings.js';
import type { IpamMachine } from '../../ipam/interfaces.js';

export const adviceOf = (
  allocator: Pick<IpamMachine, 'explain'> | null | undefined,
  nowMs: number,
): string[] => aboutAddresses(allocator?.explain(nowMs) ?? []).map(inOneLine);
