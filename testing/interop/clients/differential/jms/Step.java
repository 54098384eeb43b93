import com.google.gson.JsonObject;
import java.util.Map;

/** One step of a script. An absent field reads as null, false or the given default. */
record Step(JsonObject fields) {
    static final Step EMPTY = new Step(new JsonObject());

    /** The step does not apply, because shrinking or an earlier error has removed what it needs. */
    static final class Skipped extends RuntimeException {
        private static final long serialVersionUID = 1;
    }

    static void skipUnless(boolean condition) {
        if (!condition) {
            throw new Skipped();
        }
    }

    String text(String field) {
        return fields.has(field) ? fields.get(field).getAsString() : null;
    }

    int number(String field, int absent) {
        return fields.has(field) ? fields.get(field).getAsInt() : absent;
    }

    boolean flag(String field) {
        return fields.has(field) && fields.get(field).getAsBoolean();
    }

    /** Returns the object that a field names, or skips the step. */
    <T> T find(String field, Map<String, T> objects) {
        T found = objects.get(text(field));
        skipUnless(found != null);
        return found;
    }
}
