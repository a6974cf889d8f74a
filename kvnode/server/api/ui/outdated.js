// @ts-check
// Served instead of any module to a page of release 0.10.0, whose URLs have no version. It stops
// that page, which would otherwise run the files of two releases.

// Unless every name that the page imports exists, the browser runs no module at all.
// prettier-ignore
export const {
  $, accessorOf, aclsView, actionOf, ADMIN_HASH, adminChangesView, ago, allowed, apiRequest,
  applySteps, asBytes, asContent, asDuration, atLeast, badge, batchesOf, bracketMatching, button,
  canBeWritten, catalogNote, changeAcl, changed, CHANGED_AGAIN, changesHash, changesView, Chart,
  checkFlags, clearHistory, clearPage, closeKey, clusterTiles, clusterView, code, Compartment,
  copyText, counted, dateOf, decodeBase64, Decoration, defaultKeymap, DeletedKeys, deleteKey,
  describeAuthor, describeBreakage, describeEffect, describeReach, diffArrays, diffTable,
  diffWordsWithSpace, drawCode, drawPage, drawReview, drawTimes, drawValue, editAcl, EditorState,
  EditorView, effectsOf, element, encodeBase64, ensureSyntaxTree, exactFlags, failingFirst,
  failureOf, FILTERED, filtered, finishLogin, folderOf, forgetAll, forgetKey, forgetKeys,
  forgetUndo, formatDuration, formatJson, getJson, grantsOf, handOver, hasAcls, hashOf, healthText,
  hiddenBy, highlightSpecialChars, HighlightStyle, history, historyKeymap, insertNewline, isDown,
  isFound, isGrantedTo, isMachine, isolateHistory, isOpen, isSameValue, isSigningIn, jsonLanguage,
  keepCurrent, keepsDelete, keyHashOf, keymap, keyPath, lacksLeader, languageOf, leaderSeen,
  lineNumbers, link, linkOf, listedNames, listedPrefix, listFound, listProviders, loadAccess,
  loadGraphs, loadHealth, loadHistory, loadKeys, loadOverview, loadPermissions, loadPreviews,
  loadRecent, locksView, make, markKey, may, mayLeave, message, millisecondsOf, newKey, NO_TEXT,
  nodeHash, nodesView, numberColumn, offerUndo, onChanged, openedKey, openKey, originOf, ownFolder,
  ownToken, pagesOfChanges, pairs, panel, pathOf, perform, planUndo, POLL_MS, preventRepeats,
  previewOf, purgeHistory, putValue, quiet, readCluster, readHistory, readKey, readKeyLimits,
  readLimits, readPage, readReach, readUndo, readWithAuthors, readWrites, reasonOf, redraw,
  refreshPreviews, renew, renewKey, replaceValue, resetKeys, resumeSignIn, revealKey, Review,
  revokeLogin, roleBadge, routePath, sameBytes, saveFile, saveResponse, search, searchKeymap,
  secret, SERVICE_COLUMNS, serviceHash, servicesView, setLocalReads, setSecret, showDiff,
  showMoreKeys, shownPage, sizeOf, startAclEditor, startDiff, startEditor, startFolder, startKeys,
  startLogin, startPage, startPreviews, startSearch, startSignIn, startStale, startUndo, startValue,
  StateEffect, StateField, stepFromCopy, stepOf, subjectOf, syntaxHighlighting, table, tags, tile,
  timeOf, toast, total, Transaction, typedValue, uPlot, usageView, Watcher, watchKeys, withStale,
  writeItem, writeKey, yamlLanguage,
} = Object();

document.body.textContent =
  "The cluster is being upgraded, and this page has files of two versions. Reload the page.";
throw new Error("The page belongs to an earlier release");
