// The parts of jsdiff that kvnode/server/api/ui/diff.js uses.
export { diffArrays, diffWordsWithSpace } from "diff";
