import com.atomikos.icatch.jta.UserTransactionManager;
import com.atomikos.jms.AtomikosConnectionFactoryBean;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.XAConnectionFactory;
import jakarta.transaction.SystemException;
import jakarta.transaction.TransactionManager;

/** Atomikos with its own pool. */
final class Atomikos implements Manager {
    private final UserTransactionManager transactions = new UserTransactionManager();

    Atomikos() throws SystemException {
        System.setProperty("com.atomikos.icatch.tm_unique_name", "shop");
        System.setProperty("com.atomikos.icatch.registered", "true");
        // Recovery waits this long before it rolls a prepared branch back.
        System.setProperty("com.atomikos.icatch.max_timeout", "20000");
        transactions.init();
    }

    @Override
    public TransactionManager transactions() {
        return transactions;
    }

    @Override
    public ConnectionFactory pool(String name, XAConnectionFactory broker) {
        var pool = new AtomikosConnectionFactoryBean();
        pool.setUniqueResourceName(name);
        pool.setXaConnectionFactory(broker);
        pool.setPoolSize(4);
        return pool;
    }
}
