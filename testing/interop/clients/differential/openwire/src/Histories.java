import com.google.gson.JsonArray;
import com.google.gson.JsonObject;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import java.util.HashMap;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;

/**
 * Records what has really happened to each message in the application, which neither broker knows in full.
 *
 * <p>An observed message has these events in its field "history". They are not compared, but decide which broker is right.
 */
final class Histories {
    /** The property with the position of the step that has sent the message. */
    static final String SENT_AT = "sentAt";

    enum Event {
        /** A consumer has given the message to the application for the first time. */
        RECEIVED,
        /** The same consumer has done so again, after a rollback or recover. */
        RECEIVED_AGAIN,
        /** It was in the buffer of a consumer that closed, and the broker could tell. */
        RETURNED,
        /** It was in the buffer of a consumer that ended, and the broker could not tell whether the application had it. */
        RETURNED_IN_DOUBT,
        /** The same, but the application did have it. */
        HELD_IN_DOUBT,
        /** A client that sorts by priority has acknowledged it, or given up on it, as part of a range. */
        SETTLED_IN_RANGE,
        /** It was in the buffer of such a client at that time. */
        LEFT_OUT_OF_RANGE,
        /** A client that does not sort has settled it in a range. One that sorts could have meant a buffered message instead. */
        SETTLED_IN_DOUBT,
        /** The application has given up on it, and so expects it in the dead-letter queue. */
        GIVEN_UP,
    }

    /** The source is a queue or subscription. Each has its own copy of a message. */
    private record Key(String source, String messageId) { }

    private final Map<Key, JsonArray> events = new HashMap<>();
    /** The client returns a new object for each delivery. */
    private final Map<Message, JsonArray> eventsBeforeDelivery = new IdentityHashMap<>();

    void record(String source, List<Message> messages, Event event) throws JMSException {
        for (Message message : messages) {
            history(source, message).add(event.name());
        }
    }

    /** Fixes the history with which a received or browsed message is observed. */
    void noteDelivery(String source, Message message) throws JMSException {
        eventsBeforeDelivery.put(message, history(source, message).deepCopy());
    }

    private JsonArray history(String source, Message message) throws JMSException {
        return events.computeIfAbsent(new Key(source, message.getJMSMessageID()), key -> new JsonArray());
    }

    /** A message without a noted delivery comes from the dead-letter queue. */
    JsonObject observe(Message message) throws JMSException {
        JsonObject seen = Observe.message(message);
        seen.addProperty(SENT_AT, message.getIntProperty(SENT_AT));
        seen.add("history", eventsBeforeDelivery.getOrDefault(message, history(DeadLetters.QUEUE, message).deepCopy()));
        return seen;
    }
}
