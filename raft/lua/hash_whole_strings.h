/*
 * Makes Lua hash every byte of a string, as the Lua in Redis does.
 *
 * Lua 5.1 hashes about 32 bytes of a long string, `step` apart. Messages from one template then collide, and a script
 * that reads many of them takes quadratic time.
 *
 * Lua includes this header through its hook LUA_USER_H. In lstring.c, the name `step` occurs three times: where it is
 * declared, and twice in the loop that hashes. The first becomes an unused variable, and the others become 1. The test
 * `similar_long_strings_take_linear_time` fails if another version of Lua defeats this.
 */
#ifdef lstring_c
#define step STEP_OCCURRENCE(__COUNTER__)
#define STEP_OCCURRENCE(number) STEP_PASTE(number)
#define STEP_PASTE(number) STEP_##number
#define STEP_0 unused_step
#define STEP_1 1
#define STEP_2 1
#endif
