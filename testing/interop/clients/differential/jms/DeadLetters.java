import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.Session;
import java.util.ArrayList;
import java.util.List;
import java.util.TreeSet;

/**
 * Reads the dead letters of one script from the queue that all scripts share.
 *
 * <p>It takes them in the order of their names, because Artemis leaves the order of simultaneous deaths to chance.
 */
final class DeadLetters {
    static final String QUEUE = "DLQ";

    /** Returns a selector for the script's first dead letter, or null if it has none. */
    static String selectFirst(Session session, String script) throws JMSException {
        String selector = "script = '" + script + "'";

        TreeSet<String> names = new TreeSet<>();
        for (Message letter : Application.browse(session, session.createQueue(QUEUE), selector)) {
            names.add(letter.getStringProperty("name"));
        }
        return names.isEmpty() ? null : selector + " AND name = '" + names.first() + "'";
    }

    /** Returns null if the script has no dead letter. */
    static Message takeFirst(Session session, String script) throws JMSException {
        String selector = selectFirst(session, script);
        if (selector == null) {
            return null;
        }

        try (MessageConsumer consumer = session.createConsumer(session.createQueue(QUEUE), selector)) {
            return consumer.receiveNoWait();
        }
    }

    static List<Message> takeAll(Session session, String script) throws JMSException {
        List<Message> letters = new ArrayList<>();
        for (Message letter = takeFirst(session, script); letter != null; letter = takeFirst(session, script)) {
            letters.add(letter);
        }
        return letters;
    }
}
