/**
 * Options for `net.connect` when a hostname resolves to several addresses. By default, Node.js
 * tries each address for only 250 ms, which is too short for distant hosts.
 */

export const SLOW_LINK_CONNECT_OPTIONS = { autoSelectFamilyAttemptTimeout: 3_000 } as const;
